//! Compares the lifecycle rules of a bucket with what Kelda needs, without IO.

use serde_json::{Value, json};

use crate::config::Kind;
use crate::remark::Remark;

const MAX_NAME_CHARS: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    ExpireCurrent,
    /// Moves current objects to a class from which they cannot be read.
    Archive,
    /// Removes every noncurrent version in time, including the last ones of a deleted object.
    ExpireNoncurrent,
    RemoveDeleteMarkers,
}

/// An enabled rule that can apply to objects without tags.
#[derive(Debug)]
pub(super) struct Rule {
    name: String,
    /// The rule applies to the keys that start with one of these.
    prefixes: Vec<String>,
    /// Whether a further condition exempts some of those objects.
    is_selective: bool,
    actions: Vec<Action>,
}

impl Rule {
    /// Parses the response to `GetBucketLifecycleConfiguration`.
    pub(super) fn all_of_s3(xml: &str) -> Vec<Self> {
        let applies = |rule: &&str| first(rule, "Status") == "Enabled" && !rule.contains("<Tag>");
        elements(xml, "Rule").filter(applies).map(Self::of_s3).collect()
    }

    fn of_s3(rule: &str) -> Self {
        let (current, noncurrent) =
            (first(rule, "Expiration"), first(rule, "NoncurrentVersionExpiration"));
        let is_set = |xml, name| !matches!(first(xml, name), "" | "0");
        let archives = |it| Kind::S3.is_offline_class(first(it, "StorageClass"));
        let actions = [
            (Action::ExpireCurrent, is_set(current, "Days") || is_set(current, "Date")),
            (Action::Archive, elements(rule, "Transition").any(archives)),
            (
                Action::ExpireNoncurrent,
                is_set(noncurrent, "NoncurrentDays")
                    && !is_set(noncurrent, "NewerNoncurrentVersions"),
            ),
            (Action::RemoveDeleteMarkers, first(current, "ExpiredObjectDeleteMarker") == "true"),
        ];
        let name = first(rule, "ID").chars().filter(|c| !c.is_control()).take(MAX_NAME_CHARS);
        Self {
            name: name.collect(),
            prefixes: vec![first(rule, "Prefix").replace("&amp;", "&")],
            is_selective: is_set(rule, "ObjectSizeGreaterThan")
                || is_set(rule, "ObjectSizeLessThan"),
            actions: actions.into_iter().filter_map(|(it, has)| has.then_some(it)).collect(),
        }
    }

    /// Parses the `Delete` rules of a bucket's resource in the JSON API.
    pub(super) fn all_of_gcs(bucket: &Value) -> Vec<Self> {
        let rules = (1_usize..).zip(bucket["lifecycle"]["rule"].as_array().into_iter().flatten());
        let deleting = rules.filter(|(_, rule)| rule["action"]["type"] == "Delete");
        deleting.filter_map(|(number, rule)| Self::of_gcs(number, &rule["condition"])).collect()
    }

    fn of_gcs(number: usize, condition: &Value) -> Option<Self> {
        let has = |name: &str| !condition[name].is_null();
        // Kelda's objects have no custom time.
        if has("daysSinceCustomTime") || has("customTimeBefore") {
            return None;
        }
        let newer = condition["numNewerVersions"].as_u64().unwrap_or(0);
        let is_noncurrent = condition["isLive"] == false
            || newer > 0
            || has("daysSinceNoncurrentTime")
            || has("noncurrentTimeBefore");
        let limits =
            ["matchesSuffix", "matchesStorageClass", "createdBefore", "noncurrentTimeBefore"];
        let prefixes = condition["matchesPrefix"]
            .as_array()
            .map(|all| all.iter().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>());
        Some(Self {
            name: number.to_string(),
            prefixes: prefixes.unwrap_or_else(|| vec![String::new()]),
            is_selective: newer > 0 || limits.into_iter().any(has),
            actions: vec![if is_noncurrent {
                Action::ExpireNoncurrent
            } else {
                Action::ExpireCurrent
            }],
        })
    }

    /// Whether the rule applies to every object under `prefix`.
    fn covers(&self, prefix: &str) -> bool {
        !self.is_selective && self.prefixes.iter().any(|own| prefix.starts_with(own))
    }

    /// Whether the rule can apply to an object under `prefix`.
    fn touches(&self, prefix: &str) -> bool {
        self.prefixes.iter().any(|own| prefix.starts_with(own) || own.starts_with(prefix))
    }
}

/// The rules that harm the objects under `prefix`, and those that a versioned bucket lacks. `rules`
/// is `None` if they cannot be read.
pub(super) fn remarks(
    kind: Kind,
    prefix: &str,
    is_versioned: bool,
    rules: Option<&[Rule]>,
) -> Vec<Remark> {
    let mut remarks = Vec::new();
    for rule in rules.into_iter().flatten().filter(|rule| rule.touches(prefix)) {
        for (action, effect) in [(Action::ExpireCurrent, "deletes"), (Action::Archive, "archives")]
        {
            if rule.actions.contains(&action) {
                let text = format!(
                    "the lifecycle rule \"{}\" {effect} current objects, which consumers and \
                     restores then cannot read",
                    rule.name
                );
                let fix = "remove the rule, or limit it to other prefixes: Kelda applies retention";
                remarks.push(Remark::warning(text, fix));
            }
        }
    }
    remarks.extend(is_versioned.then(|| versioning(kind, prefix, rules)));
    remarks
}

fn versioning(kind: Kind, prefix: &str, rules: Option<&[Rule]>) -> Remark {
    let needed = needed_rule(kind, prefix);
    let Some(rules) = rules else {
        let text = "versioning keeps every overwritten and deleted object unless a lifecycle rule \
                    removes it, and these credentials cannot read the rules";
        return Remark::warning(text, format!("make sure that this rule exists: {needed}"));
    };
    let has = |action| rules.iter().any(|it| it.covers(prefix) && it.actions.contains(&action));
    let text = if !has(Action::ExpireNoncurrent) {
        "versioning keeps every overwritten and deleted object, and no lifecycle rule removes all \
         noncurrent versions"
    } else if kind == Kind::S3 && !has(Action::RemoveDeleteMarkers) {
        "no lifecycle rule removes expired delete markers, which slow down listings"
    } else {
        return Remark::note("versioning is enabled, and a lifecycle rule removes old versions");
    };
    Remark::warning(text, format!("add this lifecycle rule: {needed}"))
}

/// The rule that removes noncurrent versions after a day, as the vendor's tools accept it.
fn needed_rule(kind: Kind, prefix: &str) -> Value {
    match kind {
        Kind::Directory | Kind::S3 => json!({
            "ID": "kelda-versions",
            "Status": "Enabled",
            "Filter": {"Prefix": prefix},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
            "Expiration": {"ExpiredObjectDeleteMarker": true},
        }),
        Kind::Gcs => {
            let mut condition = json!({"daysSinceNoncurrentTime": 1});
            if !prefix.is_empty() {
                condition["matchesPrefix"] = json!([prefix]);
            }
            json!({"action": {"type": "Delete"}, "condition": condition})
        }
        Kind::Azure => json!({
            "name": "keldaVersions",
            "enabled": true,
            "type": "Lifecycle",
            "definition": {
                "actions": {"version": {"delete": {"daysAfterCreationGreaterThan": 1}}},
                "filters": {"blobTypes": ["blockBlob"], "prefixMatch": [prefix]},
            },
        }),
    }
}

/// The content of each element with this name and without attributes.
fn elements<'a>(mut xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    std::iter::from_fn(move || {
        let (content, rest) = xml.split_once(&open)?.1.split_once(&close)?;
        xml = rest;
        Some(content)
    })
}

/// The content of the first such element; empty if there is none.
fn first<'a>(xml: &'a str, name: &str) -> &'a str {
    elements(xml, name).next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSIONS: &str = "<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration>";
    const MARKERS: &str =
        "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
    const EXPIRY: &str = "<Expiration><Days>30</Days></Expiration>";
    const LACKS_VERSIONS: &str = "no lifecycle rule removes all noncurrent";
    const IS_FINE: &str = "a lifecycle rule removes old versions";

    #[track_caller]
    fn expect(kind: Kind, rules: &[Rule], expected: &[&str]) {
        let found = remarks(kind, "prod/", true, Some(rules));
        let matches = found.iter().zip(expected).all(|(it, part)| it.text.contains(part));
        assert!(matches && found.len() == expected.len(), "{rules:?}: {found:?}");
        assert!(found.iter().all(|it| it.fix.is_none() == it.text.contains(IS_FINE)));
    }

    #[test]
    fn the_rules_of_s3_must_cover_the_prefix_and_spare_current_objects() {
        let filter = |content: &str| format!("<Filter>{content}</Filter>");
        let prefix = |prefix: &str| filter(&format!("<Prefix>{prefix}</Prefix>"));
        let transition = |element: &str, class: &str| {
            format!("<{element}><Days>9</Days><StorageClass>{class}</StorageClass></{element}>")
        };
        let both = format!("{VERSIONS}{MARKERS}");
        let newer = "<NewerNoncurrentVersions>2</NewerNoncurrentVersions><NoncurrentDays>";
        let cases: [(&str, String, &[&str]); 14] = [
            ("Enabled", format!("<Filter/>{both}"), &[IS_FINE]),
            ("Enabled", prefix("pro") + &both, &[IS_FINE]),
            ("Disabled", both.clone(), &[LACKS_VERSIONS]),
            ("Enabled", prefix("prod/kelda-backup/") + &both, &[LACKS_VERSIONS]),
            ("Enabled", filter("<Tag><Key>a</Key></Tag>") + VERSIONS + EXPIRY, &[LACKS_VERSIONS]),
            (
                "Enabled",
                filter("<ObjectSizeGreaterThan>9</ObjectSizeGreaterThan>") + &both,
                &[LACKS_VERSIONS],
            ),
            ("Enabled", both.replace("<NoncurrentDays>", newer), &[LACKS_VERSIONS]),
            ("Enabled", VERSIONS.to_owned(), &["delete markers"]),
            ("Enabled", prefix("prod/a") + EXPIRY, &["\"r\" deletes", LACKS_VERSIONS]),
            ("Enabled", prefix("test/") + EXPIRY, &[LACKS_VERSIONS]),
            ("Enabled", transition("Transition", "GLACIER") + &both, &["archives", IS_FINE]),
            ("Enabled", transition("Transition", "GLACIER_IR") + &both, &[IS_FINE]),
            ("Enabled", transition("NoncurrentVersionTransition", "GLACIER") + &both, &[IS_FINE]),
            ("Enabled", "<Expiration><Days>".to_owned(), &[LACKS_VERSIONS]),
        ];
        for (status, rule, expected) in cases {
            let xml = format!("<Rule><ID>r</ID><Status>{status}</Status>{rule}</Rule>");
            expect(Kind::S3, &Rule::all_of_s3(&xml), expected);
        }
    }

    #[test]
    fn the_rules_of_gcs_must_cover_the_prefix_and_spare_live_objects() {
        let cases: [(Value, &[&str]); 8] = [
            (needed_rule(Kind::Gcs, "prod/")["condition"].clone(), &[IS_FINE]),
            (json!({"isLive": false, "age": 3}), &[IS_FINE]),
            (json!({"isLive": false, "matchesPrefix": ["test/"]}), &[LACKS_VERSIONS]),
            (json!({"isLive": false, "matchesSuffix": [".log"]}), &[LACKS_VERSIONS]),
            (json!({"numNewerVersions": 2}), &[LACKS_VERSIONS]),
            (json!({"daysSinceCustomTime": 2}), &[LACKS_VERSIONS]),
            (json!({"age": 30}), &["\"1\" deletes", LACKS_VERSIONS]),
            (json!({"age": 30, "matchesPrefix": ["test/"]}), &[LACKS_VERSIONS]),
        ];
        for (condition, expected) in cases {
            let rule = json!({"action": {"type": "Delete"}, "condition": condition});
            expect(Kind::Gcs, &Rule::all_of_gcs(&json!({"lifecycle": {"rule": [rule]}})), expected);
        }
    }
}
