//! Counts the records that a topic's new configs would no longer keep.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kelda_config::tiered::TOPIC_ENABLE;

use super::topics::unchecked;
use super::{Forecast, Limits, Preview, Weight, counted};
use crate::admin::{Cluster, Config, Configs, Place, Sizes};
use crate::clock::wall_clock;
use crate::consumer::{EARLIEST, EARLIEST_LOCAL, LATEST};
use crate::error::CliError;
use crate::time;

const POLICY: &str = "cleanup.policy";
const AGE: &str = "retention.ms";
const SIZE: &str = "retention.bytes";
/// The topic configs that decide which records stay.
pub(super) const KEYS: [&str; 4] = [POLICY, AGE, SIZE, TOPIC_ENABLE];
pub(super) const LIMITS: [&str; 2] = [AGE, SIZE];

/// The log start offset and the high watermark of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Extent {
    pub(super) start: i64,
    pub(super) end: i64,
}

impl Extent {
    pub(super) fn records(&self) -> i64 {
        self.end.saturating_sub(self.start).max(0)
    }

    /// Estimates the offset from which a log of `size` bytes fits into `limit`.
    fn cut_to_size(&self, size: u64, limit: u64) -> i64 {
        let excess =
            u128::from(self.records().unsigned_abs()) * u128::from(size.saturating_sub(limit));
        let records = i64::try_from(excess.div_ceil(size.max(1).into())).ok();
        self.start.saturating_add(records.unwrap_or(0))
    }
}

/// The limits that new configs add to a topic, or tighten.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Tightening {
    age_ms: Option<u64>,
    bytes: Option<u64>,
    starts_compaction: bool,
    drops_remote: bool,
}

impl Tightening {
    fn between<'a>(
        old: impl Fn(&str) -> Option<&'a str>,
        new: impl Fn(&str) -> Option<&'a str>,
    ) -> Self {
        let has = |policy: Option<&str>, word| policy.is_some_and(|it| it.contains(word));
        // A negative value is no limit.
        let limit = |policy, value: Option<&str>| {
            value.and_then(|it| it.trim().parse::<u64>().ok()).filter(|_| has(policy, "delete"))
        };
        let tighter = |name| {
            let before = limit(old(POLICY), old(name));
            limit(new(POLICY), new(name)).filter(|after| before.is_none_or(|it| *after < it))
        };
        let is_on =
            |value: Option<&str>| value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
        Self {
            age_ms: tighter(AGE),
            bytes: tighter(SIZE),
            starts_compaction: has(new(POLICY), "compact") && !has(old(POLICY), "compact"),
            drops_remote: is_on(old(TOPIC_ENABLE)) && !is_on(new(TOPIC_ENABLE)),
        }
    }

    fn deletes(&self) -> bool {
        self.age_ms.is_some() || self.bytes.is_some() || self.drops_remote
    }

    fn limits(&self) -> Limits {
        Limits { ms: self.age_ms.and_then(|it| it.try_into().ok()), bytes: self.bytes }
    }
}

/// What one partition loses.
#[derive(Clone, Copy, Debug)]
struct Loss {
    /// The offsets between which the records are beyond the new limits.
    from: i64,
    to: i64,
    /// The log start offset after the next retention check, if the leader reports it.
    next_start: Option<i64>,
    /// When the first segment that stays is too old, unless it gets newer records.
    expiry_ms: Option<i64>,
}

/// Says what the next retention check deletes of `all` records, and what goes later.
fn describe(mut preview: Preview, losses: &[Loss], all: i64, is_estimate: bool) -> Preview {
    const FINAL: &str = "Only a backup brings them back.";
    let sum = |part: fn(&Loss) -> Option<i64>| losses.iter().filter_map(part).sum::<i64>();
    let due = sum(|it| Some(it.next_start? - it.from));
    let later = sum(|it| Some(it.to - it.next_start?));
    let uncertain = sum(|it| it.next_start.is_none().then(|| it.to - it.from));
    let (all, about) = (counted(all, "record"), if is_estimate { "about " } else { "" });
    if due + later + uncertain == 0 {
        return preview.say(Weight::Caution, format!("None of {all} is beyond the new limit now."));
    }
    if due > 0 {
        let text = format!("The next retention check deletes {due} of {all}. {FINAL}");
        preview = preview.say(Weight::Loss, text);
    } else if uncertain == 0 {
        preview =
            preview.say(Weight::Plain, format!("The next retention check deletes none of {all}."));
    }
    if later > 0 {
        let waiting = losses.iter().filter(|it| it.next_start.is_some_and(|start| start < it.to));
        let when = match waiting.filter_map(|it| it.expiry_ms).min() {
            Some(ms) if !is_estimate => format!("at {} UTC at the earliest", time::format(ms)),
            _ => "when those are beyond the limit too".to_owned(),
        };
        let text = format!(
            "The brokers delete only whole segments. They keep {about}{} beyond the new limit for \
             now, and delete them with the newer ones of the same segment, {when}.",
            counted(later, "record")
        );
        preview = preview.say(Weight::Loss, text);
    }
    if uncertain > 0 {
        let text = format!(
            "The brokers may delete {about}{uncertain} of {all} from the next retention check on. \
             {FINAL} Those that share a segment with newer records go later; the brokers did not \
             report how many do."
        );
        preview = preview.say(Weight::Loss, text);
    }
    if is_estimate && later + uncertain > 0 {
        let text = "The estimate assumes that all records have the same size. If the oldest are smaller, more of them go.";
        preview = preview.say(Weight::Caution, text);
    }
    preview
}

/// The old value of each changed config, if it is known, and the new one.
type Changes<'a> = BTreeMap<&'a str, (Option<String>, String)>;

/// The tightened limits of each topic. A default does not reach a topic that has its own value.
fn tightenings(
    topics: &BTreeMap<String, Configs>,
    values: &Changes<'_>,
    is_default: bool,
) -> BTreeMap<String, Tightening> {
    let of = |configs: &Configs| {
        let change = |name: &str| {
            let is_own = configs.get(name).is_some_and(|it| it.source == Config::SOURCE_TOPIC);
            values.get(name).filter(|_| !(is_default && is_own))
        };
        // The broker that described the topic may have a default of its own.
        let old = |name: &str| {
            change(name)
                .and_then(|(old, _)| old.as_deref())
                .or_else(|| configs.get(name)?.value.as_deref())
        };
        Tightening::between(old, |name| {
            change(name).map(|(_, new)| new.as_str()).or_else(|| old(name))
        })
    };
    let all = topics.iter().map(|(topic, configs)| (topic.clone(), of(configs)));
    all.filter(|(_, it)| *it != Tightening::default()).collect()
}

impl Cluster {
    /// The extents of those partitions whose leaders report them.
    pub(super) fn extents(&mut self, places: &BTreeSet<Place>) -> BTreeMap<Place, Extent> {
        let (mut extents, mut failing) = (BTreeMap::new(), Duration::ZERO);
        for leaders in self.by_leader(places) {
            // The leaders that fail share one retry time.
            let mut offsets = |timestamp| {
                let (began, left) =
                    (Instant::now(), self.connect.patience().saturating_sub(failing));
                let found = self.retrying_for(left, |it| it.offsets_at(&leaders, timestamp));
                found.inspect_err(|_| failing += began.elapsed())
            };
            let Ok(starts) = offsets(EARLIEST) else { continue };
            let ends = offsets(LATEST).unwrap_or_default();
            extents.extend(starts.into_iter().filter_map(|(place, start)| {
                let end = *ends.get(&place)?;
                Some((place, Extent { start, end }))
            }));
        }
        extents
    }

    /// The partitions of each leader, so that the failure of one leaves the results of the others.
    fn by_leader(&mut self, places: &BTreeSet<Place>) -> Vec<BTreeMap<Place, String>> {
        let topics = places.iter().map(|(topic, _)| topic.clone()).collect();
        let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (place, address) in self.leaders(&topics).unwrap_or_default() {
            if places.contains(&place) {
                all.entry(address.clone()).or_default().insert(place, address);
            }
        }
        all.into_values().collect()
    }

    /// Adds what new `values` of [`KEYS`] would delete: in one topic, or as defaults in all.
    pub(super) fn add_retention(
        &mut self,
        mut preview: Preview,
        topic: Option<&str>,
        values: &Changes<'_>,
    ) -> Result<Preview, CliError> {
        let mut places = self.partitions(&Vec::from_iter(topic.map(str::to_owned)))?;
        let names = BTreeSet::from_iter(places.keys().map(|(topic, _)| topic.as_str()));
        let configs = self.topic_configs(names.iter().copied(), &KEYS)?;
        if let hidden @ 1.. = names.len().saturating_sub(configs.len()) {
            let text = format!(
                "The preview omits {} whose configs could not be read.",
                counted(hidden, "topic")
            );
            preview = preview.say(Weight::Loss, text);
        }
        let changes = tightenings(&configs, values, topic.is_none());
        preview = preview.depends_on(&changes);
        if changes.is_empty() {
            let among =
                if topic.is_some() && configs.len() == 1 { "" } else { " of the covered topics" };
            return Ok(preview.say(Weight::Plain, format!("The change deletes no record{among}.")));
        }
        places.retain(|(topic, _), _| changes.contains_key(topic));
        let places = BTreeSet::from_iter(places.into_keys());
        let extents = self.extents(&places);
        let compacted = Vec::from_iter(
            extents.iter().filter(|((topic, _), _)| changes[topic].starts_compaction),
        );
        if changes.values().any(|it| it.starts_compaction) {
            let records: i64 = compacted.iter().map(|(_, it)| it.records()).sum();
            let text = format!(
                "Compaction starts on {}. It keeps only the last record of each key, deletes the \
                 records without a key, and rejects new ones without a key.",
                counted(records, "record")
            );
            preview = preview.loses(records).say(Weight::Loss, text);
        }
        if !changes.values().any(Tightening::deletes) {
            return Ok(preview);
        }
        let losses = self.losses(&extents, &changes);
        let lost =
            BTreeMap::from_iter(losses.iter().map(|(at, it)| (at.clone(), (it.from, it.to))));
        let mut by_topic = BTreeMap::<&str, i64>::new();
        for ((topic, _), (from, to)) in lost.iter().filter(|(_, (from, to))| from < to) {
            *by_topic.entry(topic).or_default() += to.saturating_sub(*from);
        }
        let (records, unknown) = (by_topic.values().sum::<i64>(), places.len() - lost.len());
        let all = lost.keys().map(|place| extents[place].records()).sum();
        let is_estimate = changes.values().any(|it| it.bytes.is_some());
        preview = preview.depends_on(unknown).loses(records);
        preview = describe(preview, &Vec::from_iter(losses.into_values()), all, is_estimate);
        if topic.is_none() {
            let rows =
                by_topic.iter().map(|(topic, count)| vec![(*topic).to_owned(), count.to_string()]);
            preview = preview.with_table(&["Topic", "Beyond the limit"], rows);
        }
        if unknown > 0 {
            preview = preview.say(Weight::Loss, unchecked(unknown));
        }
        Ok(self.add_readers(preview, &lost))
    }

    /// What each partition loses, unless that is unknown.
    fn losses(
        &mut self,
        extents: &BTreeMap<Place, Extent>,
        changes: &BTreeMap<String, Tightening>,
    ) -> BTreeMap<Place, Loss> {
        let (now, mut lost) = (wall_clock().0, BTreeMap::new());
        for leaders in self.by_leader(&extents.keys().cloned().collect()) {
            let change = |place: &Place| changes[&place.0];
            let times = |place: &Place| {
                let cutoff =
                    change(place).age_ms.map(|age| now.saturating_sub_unsigned(age).max(0));
                cutoff.into_iter().chain(change(place).drops_remote.then_some(EARLIEST_LOCAL))
            };
            let mut found = BTreeMap::new();
            for time in BTreeSet::from_iter(leaders.keys().flat_map(times)) {
                let mut wanted = leaders.clone();
                wanted.retain(|place, _| times(place).any(|it| it == time));
                found.insert(time, self.list_offsets(&wanted, time).unwrap_or_default());
            }
            let (mut sizes, mut forecasts) = (BTreeMap::new(), BTreeMap::new());
            for limits in BTreeSet::from_iter(leaders.keys().map(|place| change(place).limits())) {
                let places =
                    Vec::from_iter(leaders.keys().filter(|it| change(it).limits() == limits));
                if let Ok(response) = self.call(&leaders[places[0]], &limits.request(&places)) {
                    sizes.extend(Sizes::of(&response));
                    forecasts.extend(Forecast::all_of(&response));
                }
            }
            lost.extend(leaders.keys().filter_map(|place| {
                let (log, mut to) = (extents[place], extents[place].start);
                for time in times(place) {
                    to = to.max(found[&time].get(place)?.ok()?.unwrap_or(log.end));
                }
                if let Some(limit) = change(place).bytes {
                    // Uploaded segments may be in both tiers, so this errs towards a larger loss.
                    let size = sizes
                        .get(place)
                        .map(|it| it.local.saturating_add(it.remote.unwrap_or(0)))?;
                    to = to.max(log.cut_to_size(size, limit));
                }
                let (forecast, age) = (forecasts.get(place), change(place).limits().ms);
                let within = |offset: i64| offset.min(log.end).max(log.start);
                let next_start = forecast.map(|it| within(it.start));
                let to = within(to).max(next_start.unwrap_or(0));
                let expiry_ms = forecast.and_then(|it| it.newest_ms?.checked_add(age?));
                Some((place.clone(), Loss { from: log.start, to, next_start, expiry_ms }))
            }));
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(old: &'static str, new: &'static str) -> Tightening {
        let find = |list: &'static str, name: &str| {
            list.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
        };
        let old = |name: &str| find(old, name).or_else(|| find("cleanup.policy=delete", name));
        Tightening::between(old, |name| find(new, name).or_else(|| old(name)))
    }

    #[test]
    fn only_a_limit_that_applies_and_is_lower_deletes_records() {
        let none = Tightening::default();
        for (old, new, expected) in [
            ("retention.ms=10", "retention.ms=0", Tightening { age_ms: Some(0), ..none }),
            ("retention.ms=-1", "retention.ms=9", Tightening { age_ms: Some(9), ..none }),
            ("retention.ms=10", "retention.ms=11", none),
            ("retention.ms=10", "retention.ms=-1", none),
            ("retention.bytes=-1", "retention.bytes=5", Tightening { bytes: Some(5), ..none }),
            ("cleanup.policy=compact retention.ms=10", "retention.ms=1", none),
            (
                "cleanup.policy=compact retention.ms=10",
                "cleanup.policy=compact,delete",
                Tightening { age_ms: Some(10), ..none },
            ),
            (
                "retention.ms=10",
                "cleanup.policy=compact",
                Tightening { starts_compaction: true, ..none },
            ),
            (
                "remote.storage.enable=true",
                "remote.storage.enable=false",
                Tightening { drops_remote: true, ..none },
            ),
        ] {
            assert_eq!(change(old, new), expected, "{old} to {new}");
        }
    }

    #[test]
    fn a_default_spares_a_topic_with_its_own_value() {
        let topic = |source| {
            let config =
                |value: &str| Config { value: Some(value.into()), source, is_sensitive: false };
            Configs::from([(POLICY.into(), config("delete")), (AGE.into(), config("10"))])
        };
        let topics = BTreeMap::from([
            ("own".into(), topic(Config::SOURCE_TOPIC)),
            ("other".into(), topic(5)),
        ]);
        let values = BTreeMap::from([(AGE, (None, "1".to_owned()))]);
        assert_eq!(Vec::from_iter(tightenings(&topics, &values, true).into_keys()), ["other"]);
        assert_eq!(tightenings(&topics, &values, false).len(), 2);
        // The describing broker has 10 of its own, and the others have the cluster's 30.
        let values = BTreeMap::from([(AGE, (Some("30".to_owned()), "20".to_owned()))]);
        assert_eq!(tightenings(&topics, &values, true).len(), 1);
    }

    #[test]
    fn only_a_forecast_tells_what_the_next_check_deletes() {
        let said = |next_start| {
            let loss = Loss { from: 10, to: 40, next_start, expiry_ms: Some(0) };
            let preview = describe(Preview::new(""), &[loss], 90, false);
            assert!(preview.is_dangerous());
            String::from_iter(preview.lines().map(|(_, text)| text))
        };
        for (next_start, parts, absent) in [
            (Some(40), ["deletes 30 of 90", "backup"], "segment"),
            (Some(30), ["deletes 20 of 90", "keep 10 records"], "may delete"),
            (Some(10), ["deletes none of 90", "at 1970-01-01"], "may delete"),
            (None, ["may delete 30 of 90", "did not report"], "check deletes"),
        ] {
            let text = said(next_start);
            assert!(parts.iter().all(|it| text.contains(it)) && !text.contains(absent), "{text}");
        }
    }

    #[test]
    fn a_size_limit_cuts_its_share_of_the_records() {
        let log = Extent { start: 100, end: 200 };
        let cuts = [(1000, 250), (1000, 0), (1000, 1000), (0, 0)]
            .map(|(size, limit)| log.cut_to_size(size, limit));
        assert_eq!(cuts, [175, 200, 100, 100]);
    }
}
