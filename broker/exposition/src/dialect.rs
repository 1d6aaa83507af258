//! Other names of the same metrics, for dashboards made for other rules of jmx_exporter: `kelda.metrics.dialects`.
//!
//! A dialect says what it calls the families that `broker::metrics::jmx` wrote; their samples are copied under the other names.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Instant;

use super::beans::{self, Bean};
use super::meters::{Meters, RATES, Round};
use super::text::{Labels, Text};

/// A gauge that every partition has: its name in the `jmx` dialect, its help and its value.
pub type Column<T> = (&'static str, &'static str, fn(&T) -> i64);

/// Which names stand on the page. Kelda's own always do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dialects {
    /// `jmx`: jmx_exporter's examples.
    pub jmx: bool,
    /// `exporter`: kafka_exporter.
    pub exporter: bool,
    /// `confluent`: jmx-monitoring-stacks, and Grafana's mixin.
    pub confluent: bool,
    /// `strimzi`: Strimzi's rules.
    pub strimzi: bool,
    /// `reporter`: Strimzi's metrics reporter.
    pub reporter: bool,
    /// `msk`: jmx_exporter without rules, as Amazon MSK has it.
    pub msk: bool,
}

/// What a dialect calls a family.
#[derive(PartialEq, Debug)]
struct Alias<'a> {
    name: Cow<'a, str>,
    kind: &'a str,
    /// Names of labels to be changed.
    labels: &'static [(&'static str, &'static str)],
}

type Rename = for<'a> fn(&Family<'a>) -> Option<Alias<'a>>;

impl Dialects {
    /// Of `kelda.metrics.dialects`.
    #[must_use]
    pub fn of<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let names: Vec<&str> = names.collect();
        let has = |name| names.contains(&name);
        Self {
            jmx: has("jmx"),
            exporter: has("exporter"),
            confluent: has("confluent"),
            strimzi: has("strimzi"),
            reporter: has("reporter"),
            msk: has("msk"),
        }
    }

    /// Whether what `broker::metrics::jmx` writes is needed.
    #[must_use]
    pub fn needs_jmx(self) -> bool {
        self.jmx || self.is_translated()
    }

    /// Whether [`Self::translate`] changes a page.
    #[must_use]
    pub fn is_translated(self) -> bool {
        self.confluent || self.strimzi || self.reporter || self.msk
    }

    /// Writes the gauges of partitions as [`Self::translate`] would, without holding their text.
    /// The columns of one MBean type must be adjacent, and no other family may have that type.
    pub fn write_columns<T>(self, text: &mut Text, columns: &[Column<T>], rows: &[(Labels, &T)]) {
        if self.jmx || self.confluent || self.strimzi || self.reporter {
            for (name, help, value) in columns {
                text.integers(name, help, rows, |row| Some(value(row)));
            }
        }
        if !self.msk {
            return;
        }
        let beans = columns.iter().filter_map(|(name, _, value)| Some((beans::of(name)?, value)));
        for same in beans.collect::<Vec<_>>().chunk_by(|(a, _), (b, _)| a.kind == b.kind) {
            let (name, help) = attribute_family(same[0].0, "Value");
            let mut family = text.untyped(&name, &help);
            for (Bean { name, .. }, value) in same {
                for (labels, row) in rows {
                    let (labels, value) = (labels.as_str().trim_start_matches('{'), value(row));
                    family.line(&["{name=\"", name, "\",", labels], format_args!(" {value}"));
                }
            }
        }
    }

    /// From the page that `broker::metrics::jmx` wrote, the page of these dialects.
    #[must_use]
    pub fn translate(self, page: String, meters: &mut Meters, now: Instant) -> String {
        if !self.is_translated() {
            return page;
        }
        let renames: [(bool, Rename); 5] = [
            (self.jmx, |family| Some(family.same(&[]))),
            (self.confluent, confluent),
            (self.strimzi, strimzi),
            (self.reporter, reporter),
            (self.msk, sensor),
        ];
        let mut other = Page::default();
        let mut round = meters.round(now);
        for family in families(&page) {
            let mut aliases: Vec<Alias<'_>> = Vec::new();
            for (_, rename) in renames.iter().filter(|(is_chosen, _)| *is_chosen) {
                let alias = rename(&family);
                aliases.extend(alias.filter(|alias| !aliases.contains(alias)));
            }
            for alias in aliases {
                let samples = other.family(&alias.name, alias.kind, family.help);
                for (labels, value) in family.samples() {
                    let labels = rename_labels(labels, alias.labels);
                    let _ = writeln!(samples, "{}{labels} {value}", alias.name);
                }
            }
            if self.msk {
                msk(&family, &mut other, &mut round);
            }
        }
        round.end();
        other.finish()
    }
}

/// Renames labels, given as `name=`, without touching their values.
fn rename_labels<'a>(labels: &'a str, names: &[(&str, &str)]) -> Cow<'a, str> {
    if names.is_empty() {
        return labels.into();
    }
    let mut is_escaped = false;
    let is_quote = |char| {
        let is_quote = char == '"' && !is_escaped;
        is_escaped = char == '\\' && !is_escaped;
        is_quote
    };
    // Names and values alternate between unescaped quotes.
    let parts = labels.split_inclusive(is_quote).enumerate().map(|(index, part)| {
        let renamed = names.iter().find(|(ours, _)| index % 2 == 0 && part.contains(ours));
        renamed.map_or(Cow::Borrowed(part), |(ours, theirs)| part.replace(ours, theirs).into())
    });
    parts.collect::<String>().into()
}

/// One family of a page: its head of two lines, and its samples.
struct Family<'a> {
    name: &'a str,
    help: &'a str,
    kind: &'a str,
    samples: &'a str,
}

fn families(page: &str) -> impl Iterator<Item = Family<'_>> {
    // Only at the start of a line: a label value may contain the same text.
    page.trim_start_matches("# HELP ").split("\n# HELP ").filter_map(|family| {
        let (help, rest) = family.split_once('\n')?;
        let (kind, samples) = rest.split_once('\n')?;
        let (name, help) = help.split_once(' ')?;
        let kind = kind.rsplit(' ').next()?;
        Some(Family { name, help, kind, samples })
    })
}

impl<'a> Family<'a> {
    /// Labels and value of each sample.
    fn samples(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let name = self.name;
        self.samples.lines().filter_map(move |sample| sample.strip_prefix(name)?.rsplit_once(' '))
    }

    fn same(&self, labels: &'static [(&'static str, &'static str)]) -> Alias<'a> {
        Alias { name: self.name.into(), kind: self.kind, labels }
    }

    fn renamed(&self, name: String) -> Alias<'a> {
        Alias { name: name.into(), kind: self.kind, labels: &[] }
    }

    /// The name without `_total`, of what Kafka calls `PerSec`.
    fn meter(&self) -> Option<&'a str> {
        beans::of(self.name)?.meter()?;
        self.name.strip_suffix("_total")
    }
}

/// `NAMEpersec`, counts beside their quantiles, labels in lower case.
fn confluent<'a>(family: &Family<'a>) -> Option<Alias<'a>> {
    const LOWER_CASE: &[(&str, &str)] =
        &[("clientId=", "clientid="), ("logDirectory=", "logdirectory=")];
    const SOCKETS: &[(&str, &str)] = &[
        ("clientSoftwareName=", "client_software_name="),
        ("clientSoftwareVersion=", "client_software_version="),
        ("networkProcessor=", "network_processor="),
    ];
    if let Some(meter) = family.meter() {
        // No ending would make it a counter.
        return Some(Alias { kind: "untyped", ..family.renamed(format!("{meter}persec")) });
    }
    if let Some(rest) = family.name.strip_prefix("kafka_server_socket_server_metrics_") {
        let rest = rest.strip_suffix("_software").unwrap_or(rest);
        let name = format!("kafka_server_socketservermetrics_{rest}").into();
        return Some(Alias { name, kind: family.kind, labels: SOCKETS });
    }
    if family.name.ends_with("requesthandleravgidle_percent") {
        let name = family.name.replace("idle_percent", "idlepercent_oneminuterate");
        return Some(family.renamed(name));
    }
    if let Some(timed) = family.name.strip_suffix("ms_count") {
        return Some(family.renamed(format!("{timed}ms")));
    }
    if family.name.ends_with("_total") {
        return None;
    }
    let first = family.samples.lines().next().unwrap_or_default();
    let is_changed = LOWER_CASE.iter().any(|(ours, _)| first.contains(ours));
    Some(family.same(if is_changed { LOWER_CASE } else { &[] }))
}

/// As `broker::metrics::jmx`, but for the quorum.
fn strimzi<'a>(family: &Family<'a>) -> Option<Alias<'a>> {
    if family.name == "kafka_server_raft_metrics_current_state" {
        let name = "kafka_server_raftmetrics_current_state".into();
        return Some(Alias { name, kind: "untyped", labels: &[("state=", "current_state=")] });
    }
    for (ours, theirs) in [
        ("kafka_server_raft_metrics_", "kafka_server_raftmetrics_"),
        ("kafka_server_raft_channel_metrics_", "kafka_server_raftchannelmetrics_"),
        ("kafka_server_broker_metadata_metrics_", "kafka_server_brokermetadatametrics_"),
    ] {
        if let Some(rest) = family.name.strip_prefix(ours) {
            return Some(family.renamed(format!("{theirs}{rest}")));
        }
    }
    Some(family.same(&[]))
}

/// `NAMEpersec_total`.
fn reporter<'a>(family: &Family<'a>) -> Option<Alias<'a>> {
    if let Some(meter) = family.meter() {
        return Some(family.renamed(format!("{meter}persec_total")));
    }
    if let Some(handlers) = family.name.strip_suffix("idlepercent_count_total") {
        return Some(family.renamed(format!("{handlers}idlepercent_total")));
    }
    sensor(family).or_else(|| Some(family.same(&[])))
}

/// What Kafka measures by sensors instead of meters has no endings that tell what it is.
fn sensor<'a>(family: &Family<'a>) -> Option<Alias<'a>> {
    const SENSORS: [&str; 5] = [
        "kafka_server_raft_metrics_",
        "kafka_server_transaction_coordinator_metrics_",
        "kafka_server_raft_channel_metrics_",
        "kafka_server_socket_server_metrics_",
        "kafka_server_broker_metadata_metrics_",
    ];
    if !SENSORS.iter().any(|prefix| family.name.starts_with(prefix)) {
        return None;
    }
    if family.name.ends_with("_current_state") {
        let name = format!("{}_info", family.name).into();
        return Some(Alias { name, kind: family.kind, labels: &[("state=", "current_state=")] });
    }
    let plain = ["_total", "_software"].iter().find_map(|end| family.name.strip_suffix(end));
    let name = plain.unwrap_or(family.name).into();
    Some(Alias { name, kind: "gauge", labels: &[] })
}

/// `kafka_server_TYPE_ATTRIBUTE{name="NAME"}`: the attributes of each MBean as they are.
fn msk(family: &Family<'_>, page: &mut Page, round: &mut Round<'_>) {
    if family.name.ends_with("requesthandleravgidle_percent") {
        let kind = "KafkaRequestHandlerPool";
        let pool = Bean { domain: "server", kind, name: "RequestHandlerAvgIdlePercent" };
        family.samples().for_each(|(_, value)| page.attribute(pool, "OneMinuteRate", "", value));
    }
    let Some(bean) = beans::of(family.name) else { return };
    let is_count = family.name.ends_with("_count");
    for (labels, value) in family.samples() {
        let labels = labels.trim_start_matches('{').trim_end_matches('}');
        if bean.meter().is_some() {
            page.attribute(bean, "Count", labels, value);
            let series = format!("{}{labels}", family.name);
            let (mean, rates) = round.rates(&series, value.parse().unwrap_or_default());
            page.attribute(bean, "MeanRate", labels, &mean.to_string());
            for ((name, _), rate) in RATES.iter().zip(rates) {
                page.attribute(bean, name, labels, &rate.to_string());
            }
        } else if is_count {
            page.attribute(bean, "Count", labels, value);
        } else if let Some((labels, quantile)) = labels.rsplit_once("quantile=\"0.") {
            let attribute = format!("{}thPercentile", quantile.trim_end_matches('"'));
            page.attribute(bean, &attribute, labels.trim_end_matches(','), value);
        } else {
            page.attribute(bean, "Value", labels, value);
        }
    }
}

/// The name and the help of the `msk` family that holds an attribute of a bean.
fn attribute_family(Bean { domain, kind, .. }: Bean, attribute: &str) -> (String, String) {
    let help = format!("{attribute} of the MBeans of this type.");
    (format!("kafka_{domain}_{kind}_{attribute}"), help)
}

/// Families by name: one of a dialect may come from several of ours.
#[derive(Default)]
struct Page(BTreeMap<String, String>);

impl Page {
    /// The text of a family, to which samples are to be added.
    fn family(&mut self, name: &str, kind: &str, help: &str) -> &mut String {
        if !self.0.contains_key(name) {
            let head = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
            self.0.insert(name.to_owned(), head);
        }
        self.0.entry(name.to_owned()).or_default()
    }

    fn attribute(&mut self, bean: Bean, attribute: &str, labels: &str, value: &str) {
        let (name, (family, help)) = (bean.name, attribute_family(bean, attribute));
        let comma = if labels.is_empty() { "" } else { "," };
        let samples = self.family(&family, "untyped", &help);
        let _ = writeln!(samples, "{family}{{name=\"{name}\"{comma}{labels}}} {value}");
    }

    fn finish(self) -> String {
        self.0.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const PAGE: &str = "# HELP kafka_server_brokertopicmetrics_bytesin_total Bytes.\n\
        # TYPE kafka_server_brokertopicmetrics_bytesin_total counter\n\
        kafka_server_brokertopicmetrics_bytesin_total 70\n\
        kafka_server_brokertopicmetrics_bytesin_total{topic=\"t\"} 50\n\
        # HELP kafka_server_raft_metrics_current_state State.\n\
        # TYPE kafka_server_raft_metrics_current_state gauge\n\
        kafka_server_raft_metrics_current_state{state=\"leader\"} 1\n\
        # HELP kafka_server_socket_server_metrics_connection_count Connections.\n\
        # TYPE kafka_server_socket_server_metrics_connection_count gauge\n\
        kafka_server_socket_server_metrics_connection_count{listener=\"A\",networkProcessor=\"0\"} 1\n\
        # HELP kafka_network_requestmetrics_totaltimems Time.\n\
        # TYPE kafka_network_requestmetrics_totaltimems gauge\n\
        kafka_network_requestmetrics_totaltimems{request=\"Fetch\",quantile=\"0.999\"} 2.5\n\
        # HELP kafka_network_requestmetrics_totaltimems_count Timed.\n\
        # TYPE kafka_network_requestmetrics_totaltimems_count counter\n\
        kafka_network_requestmetrics_totaltimems_count{request=\"Fetch\"} 9\n\
        # HELP kafka_log_log_size Bytes.\n\
        # TYPE kafka_log_log_size gauge\n\
        kafka_log_log_size{topic=\"t\",partition=\"0\"} 3\n";

    /// The samples of the page of these dialects, ten seconds after the start.
    fn translated(dialects: &[&str]) -> Vec<String> {
        let start = Instant::now();
        let dialects = Dialects::of(dialects.iter().copied());
        let now = start + Duration::from_secs(10);
        let page = dialects.translate(PAGE.to_owned(), &mut Meters::new(start), now);
        page.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn jmx_alone_is_the_page_as_it_was() {
        let mut meters = Meters::new(Instant::now());
        let jmx = Dialects::of(["jmx", "exporter"].into_iter());
        assert_eq!(jmx.translate(PAGE.to_owned(), &mut meters, Instant::now()), PAGE);
    }

    #[test]
    fn each_dialect_is_whole_without_the_others() {
        assert_eq!(
            translated(&["confluent"]),
            [
                "kafka_log_log_size{topic=\"t\",partition=\"0\"} 3",
                "kafka_network_requestmetrics_totaltimems{request=\"Fetch\",quantile=\"0.999\"} 2.5",
                "kafka_network_requestmetrics_totaltimems{request=\"Fetch\"} 9",
                "kafka_server_brokertopicmetrics_bytesinpersec 70",
                "kafka_server_brokertopicmetrics_bytesinpersec{topic=\"t\"} 50",
                "kafka_server_raft_metrics_current_state{state=\"leader\"} 1",
                "kafka_server_socketservermetrics_connection_count{listener=\"A\",network_processor=\"0\"} 1",
            ]
        );
        let strimzi = translated(&["strimzi"]);
        for sample in [
            "kafka_log_log_size{topic=\"t\",partition=\"0\"} 3",
            "kafka_server_brokertopicmetrics_bytesin_total{topic=\"t\"} 50",
            "kafka_server_raftmetrics_current_state{current_state=\"leader\"} 1",
        ] {
            assert!(strimzi.iter().any(|line| line == sample), "{sample} in {strimzi:#?}");
        }
        let reporter = translated(&["reporter"]);
        for sample in [
            "kafka_log_log_size{topic=\"t\",partition=\"0\"} 3",
            "kafka_server_brokertopicmetrics_bytesinpersec_total{topic=\"t\"} 50",
            "kafka_server_raft_metrics_current_state_info{current_state=\"leader\"} 1",
        ] {
            assert!(reporter.iter().any(|line| line == sample), "{sample} in {reporter:#?}");
        }
    }

    #[test]
    fn beans_are_told_attribute_by_attribute() {
        let topic = "{name=\"BytesInPerSec\",topic=\"t\"}";
        assert_eq!(
            translated(&["msk"]),
            [
                "kafka_log_Log_Value{name=\"Size\",topic=\"t\",partition=\"0\"} 3".to_owned(),
                "kafka_network_RequestMetrics_999thPercentile{name=\"TotalTimeMs\",request=\"Fetch\"} 2.5"
                    .to_owned(),
                "kafka_network_RequestMetrics_Count{name=\"TotalTimeMs\",request=\"Fetch\"} 9".to_owned(),
                "kafka_server_BrokerTopicMetrics_Count{name=\"BytesInPerSec\"} 70".to_owned(),
                format!("kafka_server_BrokerTopicMetrics_Count{topic} 50"),
                "kafka_server_BrokerTopicMetrics_FifteenMinuteRate{name=\"BytesInPerSec\"} 7".to_owned(),
                format!("kafka_server_BrokerTopicMetrics_FifteenMinuteRate{topic} 5"),
                "kafka_server_BrokerTopicMetrics_FiveMinuteRate{name=\"BytesInPerSec\"} 7".to_owned(),
                format!("kafka_server_BrokerTopicMetrics_FiveMinuteRate{topic} 5"),
                "kafka_server_BrokerTopicMetrics_MeanRate{name=\"BytesInPerSec\"} 7".to_owned(),
                format!("kafka_server_BrokerTopicMetrics_MeanRate{topic} 5"),
                "kafka_server_BrokerTopicMetrics_OneMinuteRate{name=\"BytesInPerSec\"} 7".to_owned(),
                format!("kafka_server_BrokerTopicMetrics_OneMinuteRate{topic} 5"),
                "kafka_server_raft_metrics_current_state_info{current_state=\"leader\"} 1".to_owned(),
                "kafka_server_socket_server_metrics_connection_count{listener=\"A\",networkProcessor=\"0\"} 1"
                    .to_owned(),
            ]
        );
    }

    #[test]
    fn what_dialects_share_stands_there_once() {
        let all = translated(&["jmx", "confluent", "strimzi", "reporter", "msk"]);
        let sizes = all.iter().filter(|line| line.starts_with("kafka_log_log_size{"));
        assert_eq!(sizes.count(), 1, "{all:#?}");
    }
}
