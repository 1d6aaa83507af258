//! The values of a node, merged from their layers, each with its origin.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use storage::format::names::META_PROPERTIES;

use super::definition::{self, Definition};
use super::error::{ConfigError, Origin, Problem};
use super::providers::{self, Providers};
use super::security::{STANDARD_AUTHORIZER, is_listener_security};
use super::valid::{self, ConfigType};
use super::{environment, image_secrets, literal, properties, slips, tiered, url_login};

const ZOOKEEPER_AUTHORIZERS: [&str; 2] =
    ["kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer"];

/// Whether a setting takes effect with the prefix `listener.name.NAME.`.
fn is_per_listener(name: &str) -> bool {
    ["max.connections", "max.connection.creation.rate"].contains(&name)
        || is_listener_security(name)
}

/// A value that someone set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    /// The value, as written.
    pub value: String,
    /// Who set it.
    pub origin: Origin,
}

/// What a node was told, and the defaults behind it. Immutable.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Settings {
    explicit: BTreeMap<String, Setting>,
    /// The original text of values that a config provider expanded. Errors show this text.
    unexpanded: BTreeMap<String, String>,
    pub(super) warnings: Vec<String>,
    /// Stored dynamic security configs that are not applied, with the reasons.
    pub(super) unhonoured: BTreeMap<String, &'static str>,
}

/// Omits the values, because some are secrets.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(name, setting)| (name, &setting.origin))).finish()
    }
}

/// One source of values.
#[derive(Default)]
struct Layer {
    name: &'static str,
    values: BTreeMap<String, Setting>,
    /// Values that others of the same source stand over.
    warnings: Vec<String>,
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name)
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        // Texts stay texts: their types are Kafka's, not a markup language's.
        let dict: Dict = self
            .values
            .iter()
            .map(|(name, setting)| (name.clone(), Value::from(setting.value.clone())))
            .collect();
        Ok(Map::from([(Profile::Default, dict)]))
    }
}

impl Settings {
    /// Merges file, environment and overrides, weakest first, and checks every value.
    ///
    /// # Errors
    /// The file cannot be read, or values are wrong: then all of them are named.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: &[String],
    ) -> Result<Self, ConfigError> {
        let environment: BTreeMap<_, _> = environment.into_iter().collect();
        let mut variables = environment_layer(environment.clone());
        variables
            .values
            .extend(image_secrets::settings(&environment, image_secrets::DIRECTORY.as_ref())?);
        let layers = [
            file.map(file_layer).transpose()?.unwrap_or_default(),
            variables,
            override_layer(overrides)?,
        ];
        Self::merge(&layers)?.expand_and_check(&environment)
    }

    fn merge(layers: &[Layer]) -> Result<Self, ConfigError> {
        let mut figment = Figment::new();
        for layer in layers {
            figment = figment.merge(layer);
        }
        let unreadable = |error: figment::Error| ConfigError::Override(error.to_string());
        let merged = figment.data().map_err(unreadable)?;
        let mut settings = Self::default();
        for (name, value) in merged.into_values().flatten() {
            let source = figment.get_metadata(value.tag()).map(|metadata| metadata.name.clone());
            let setting = layers
                .iter()
                .filter(|layer| source.as_deref() == Some(layer.name))
                .find_map(|layer| layer.values.get(&name));
            if let Some(setting) = setting {
                settings.explicit.insert(name, setting.clone());
            }
        }
        settings.warnings = layers.iter().flat_map(|layer| layer.warnings.clone()).collect();
        settings.warnings.extend(settings.find_warnings());
        Ok(settings)
    }

    fn find_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut idle = Vec::new();
        for (name, Setting { origin, value }) in &self.explicit {
            let known = definition::find_prefixed(name);
            let name = shown_name(name);
            match known {
                Some(known) if known.without_effect.is_some() => idle.push(name),
                Some(known) if known.name != name && !is_per_listener(known.name) => {
                    idle.push(name)
                }
                Some(known) => warnings.extend(
                    literal::warning(known, value).map(|why| format!("{origin}: {name}: {why}")),
                ),
                None if providers::reads(name) || tiered::is_plugin_setting(self, name) => {}
                None => warnings.push(format!("{origin}: {name} is not a known config")),
            }
        }
        if !idle.is_empty() {
            warnings.push(format!("these settings have no effect in Kelda: {}", idle.join(", ")));
        }
        warnings
    }

    fn expand_and_check(
        &self,
        environment: &BTreeMap<String, String>,
    ) -> Result<Self, ConfigError> {
        let providers = Providers { settings: self, environment };
        let (mut expanded, mut problems) = (self.clone(), Vec::new());
        for (name, Setting { value, .. }) in &mut expanded.explicit {
            let error = match providers.expand(name, value) {
                Err(error) => Some(error),
                Ok(new) if new == *value => refusal(name, value),
                // Earlier releases took a reference for the directory's name.
                Ok(_) if formatted_dirs(name, value).any(|dir| dir.contains("${")) => Some(
                    "a directory of this literal name holds data: move it to the resolved path"
                        .to_owned(),
                ),
                Ok(new) => {
                    expanded.unexpanded.insert(name.clone(), std::mem::replace(value, new));
                    refusal(name, value)
                }
            };
            problems.extend(error.map(|error| self.problem(name, error)));
        }
        problems
            .extend(environment.iter().filter_map(|(name, value)| environment::slip(name, value)));
        if problems.is_empty() { Ok(expanded) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// What to tell of a value that cannot be used.
    #[must_use]
    pub fn problem(&self, name: &str, valid: impl Into<String>) -> Problem {
        let origin = self.explicit.get(name).map_or(Origin::Default, |set| set.origin.clone());
        let is_secret =
            definition::find_prefixed(name).is_none_or(|known| known.kind == ConfigType::Password);
        let (mut value, mut valid) = (self.get(name).unwrap_or_default(), valid.into());
        if let Some(unexpanded) = self.unexpanded.get(name) {
            // A message that quotes a list item begins with it.
            let rests = valid::items(value).filter_map(|item| valid.strip_prefix(item));
            if let Some(rest) =
                rests.filter(|rest| rest.starts_with([' ', ':'])).min_by_key(|rest| rest.len())
            {
                valid = format!("[hidden]{rest}");
            }
            value = unexpanded;
        }
        let is_secret = is_secret && origin != Origin::Default;
        let value = url_login::masked(if is_secret { "[hidden]" } else { value });
        Problem {
            origin,
            name: shown_name(name).to_owned(),
            value: shown(&value).to_owned(),
            valid,
        }
    }

    /// What was set, name to value.
    #[must_use]
    pub fn explicit(&self) -> BTreeMap<String, String> {
        self.explicit.iter().map(|(name, set)| (name.clone(), set.value.clone())).collect()
    }

    /// Lays a checked value of a dynamic config over what was set.
    pub(super) fn overlay(&mut self, name: &str, value: &str) {
        let setting = Setting { value: value.to_owned(), origin: Origin::Dynamic };
        self.explicit.insert(name.to_owned(), setting);
    }

    /// The names whose values differ in `other`. Setting a default counts, because it can
    /// override a synonym.
    #[must_use]
    pub fn changes<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let names = self.explicit.keys().chain(other.explicit.keys()).map(String::as_str);
        names.filter(|name| self.explicit_value(name) != other.explicit_value(name)).collect()
    }

    /// These settings, with the values of `other` for the names that `is_replaced` accepts. Dynamic
    /// configs keep their precedence.
    #[must_use]
    pub fn with_values_of(&self, other: &Self, is_replaced: impl Fn(&str) -> bool) -> Self {
        let mut new = self.clone();
        new.explicit.retain(|name, it| it.origin == Origin::Dynamic || !is_replaced(name));
        for (name, setting) in other.explicit.iter().filter(|(name, _)| is_replaced(name)) {
            new.explicit.entry(name.clone()).or_insert_with(|| setting.clone());
        }
        new.unexpanded.retain(|name, _| !is_replaced(name));
        new.unexpanded.extend(other.unexpanded.clone().into_iter().filter(|it| is_replaced(&it.0)));
        new
    }

    /// What was set, with origins, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Setting)> {
        self.explicit.iter().map(|(name, setting)| (name.as_str(), setting))
    }

    /// What the operator should know: unknown names, values without effect.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The value that was set, if any.
    #[must_use]
    pub fn explicit_value(&self, name: &str) -> Option<&str> {
        self.explicit.get(name).map(|setting| setting.value.as_str())
    }

    /// The value that was set, or the default; `None` is null.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.explicit_value(name).or_else(|| definition::find(name)?.default)
    }

    /// A text; empty for null.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default().trim()
    }

    /// A whole number; `None` is null.
    #[must_use]
    pub fn optional_int(&self, name: &str) -> Option<i64> {
        self.get(name)?.trim().parse().ok()
    }

    /// A whole number of a config that is never null.
    ///
    /// # Panics
    /// The table has no such config: a mistake in the program.
    #[must_use]
    pub fn int(&self, name: &str) -> i64 {
        self.optional_int(name).expect("the table has a default and the value was checked")
    }

    /// A boolean.
    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        self.get(name).and_then(valid::boolean).unwrap_or(false)
    }

    /// Items of a list.
    pub fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        valid::items(self.get(name).unwrap_or_default())
    }
}

/// As much of a text as a message needs.
fn shown(text: &str) -> &str {
    let end = text.char_indices().nth(200).map_or(text.len(), |(at, _)| at);
    &text[..end]
}

/// A name for a message. Without its `=`, the name of a secret includes the secret.
fn shown_name(name: &str) -> &str {
    shown(slips::secret_setting(name).unwrap_or(name))
}

/// Why a value is refused, if it is.
fn refusal(name: &str, value: &str) -> Option<String> {
    if name.starts_with("zookeeper.") {
        return Some(
            "ZooKeeper is not supported: migrate the cluster to KRaft and remove this setting"
                .to_owned(),
        );
    }
    let known: &Definition = definition::find_prefixed(name)?;
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Some("the value is not valid Unicode".to_owned());
    }
    if known.refused_when_set && !value.trim().is_empty() {
        return Some(
            "Kelda cannot load JVM plug-ins: remove this setting if the cluster can run without it"
                .to_owned(),
        );
    }
    if name == "authorizer.class.name" && ZOOKEEPER_AUTHORIZERS.contains(&value.trim()) {
        return Some(format!(
            "this authorizer keeps its ACLs in ZooKeeper: expected {STANDARD_AUTHORIZER}, which \
             has the same rules"
        ));
    }
    if name == "authorizer.class.name" && !["", STANDARD_AUTHORIZER].contains(&value.trim()) {
        return Some(format!("Kelda cannot load JVM plug-ins: expected {STANDARD_AUTHORIZER}"));
    }
    let expected = valid::check(known.kind, &known.valid, value).err()?;
    Some(match known.default {
        Some(default) if !default.is_empty() => {
            format!("expected {expected} (default {default})")
        }
        _ => format!("expected {expected}"),
    })
}

/// The formatted log directories that a setting names.
fn formatted_dirs<'a>(name: &str, value: &'a str) -> impl Iterator<Item = &'a str> {
    let is_dirs = matches!(name, "log.dirs" | "log.dir" | "metadata.log.dir");
    valid::items(value).filter(move |dir| is_dirs && Path::new(dir).join(META_PROPERTIES).exists())
}

/// The default log directory, if it holds data and the directories of this setting hold none.
fn abandoned_default(name: &str, value: &str) -> Option<&'static str> {
    let is_empty = name.starts_with("log.")
        && !value.contains("${")
        && formatted_dirs(name, value).next().is_none();
    formatted_dirs(name, definition::find("log.dir")?.default?).find(|_| is_empty)
}

/// The entries of a file as Java reads it, if they can differ from Kelda's.
fn java_reading(bytes: &[u8]) -> Option<Vec<properties::Property>> {
    let latin1: String = bytes.iter().copied().map(char::from).collect();
    properties::parse(latin1.as_bytes()).ok().filter(|_| !bytes.is_ascii())
}

/// Reads a file of settings or a secret. The path may name a pipe or a device.
pub(super) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    const MEBIBYTES_MAX: u64 = 16;
    let (mut file, mut bytes) = (File::open(path)?.take((MEBIBYTES_MAX << 20) + 1), Vec::new());
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        let reason = format!("the file exceeds {MEBIBYTES_MAX} MiB");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(bytes)
}

fn file_layer(path: &Path) -> Result<Layer, ConfigError> {
    let bytes =
        read_bounded(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    let unreadable = |reason: String| ConfigError::Read {
        path: path.to_owned(),
        source: io::Error::new(io::ErrorKind::InvalidData, reason),
    };
    // A shell's `>>` can append UTF-16 to an 8-bit file, or 8-bit text to a UTF-16 file. The latter
    // decodes to a last line that is unterminated and has no ASCII character.
    let is_garbled = |line: &str| {
        line.contains('\0') || (line.trim().len() > 3 && !line.contains(|c: char| c.is_ascii()))
    };
    if let Some(index) = properties::decode(&bytes).split_inclusive('\n').position(is_garbled) {
        return Err(unreadable(format!(
            "line {} is binary or in another encoding: save the file as UTF-8",
            index + 1
        )));
    }
    let path: Arc<PathBuf> = Arc::new(path.to_owned());
    let entries = properties::parse(&bytes).map_err(|bad| {
        ConfigError::Invalid(vec![Problem {
            origin: Origin::File { path: Arc::clone(&path), line: bad.line },
            name: "\\u".to_owned(),
            value: String::new(),
            valid: "expected four hexadecimal digits after \\u".to_owned(),
        }])
    })?;
    let mut layer = Layer { name: "file", ..Layer::default() };
    let first_line_has_bom = bytes.starts_with("\u{feff}".as_bytes());
    let is_utf16 = bytes.contains(&0);
    let in_java = java_reading(&bytes).filter(|_| !is_utf16);
    for mut entry in entries {
        let was_ignored = is_utf16 || (first_line_has_bom && entry.line == 1);
        if was_ignored && let Some(old) = abandoned_default(&entry.name, &entry.value) {
            return Err(unreadable(format!(
                "Kelda 0.1.0 ignored {} in a file of this encoding, and ./{old} holds data: move \
                 that directory to {}, or save the file as UTF-8 without a byte order mark to \
                 start empty",
                entry.name,
                shown(&entry.value)
            )));
        }
        let origin = Origin::File { path: Arc::clone(&path), line: entry.line };
        let name = shown_name(&entry.name).to_owned();
        // Kafka and earlier releases read UTF-8 as ISO-8859-1, and named their directories so.
        let latin1: String = entry.value.bytes().map(char::from).collect();
        if let Some(dir) = formatted_dirs(&name, &latin1).find(|dir| !dir.is_ascii()) {
            layer
                .warnings
                .push(format!("{origin}: {name} is read as ISO-8859-1 because {dir} holds data"));
            entry.value.clone_from(&latin1);
        }
        let is_secret = |it: &Definition| it.kind == ConfigType::Password;
        if definition::find_prefixed(&entry.name).is_some_and(is_secret)
            && in_java.iter().flatten().any(|it| it.line == entry.line && it.value != entry.value)
        {
            layer.warnings.push(format!(
                "{origin}: {name} has non-ASCII characters in UTF-8, which Kafka and Java clients \
                 read as ISO-8859-1; write them as \\uXXXX in every properties file"
            ));
        }
        let setting = Setting { value: entry.value, origin: origin.clone() };
        if let Some(before) = layer.values.insert(entry.name, setting) {
            let before = before.origin;
            layer.warnings.push(format!("{origin}: {name} is set again: {before} is ignored"));
        }
    }
    Ok(layer)
}

fn environment_layer(variables: impl IntoIterator<Item = (String, String)>) -> Layer {
    let mut found: Vec<_> = variables
        .into_iter()
        .filter_map(|(variable, value)| {
            let (name, strength) = environment::config_of(&variable, &value)?;
            Some((strength, variable, name, value))
        })
        .collect();
    // Weakest first, and the same whatever order the environment has.
    found.sort();
    let values = found.into_iter().map(|(_, variable, name, value)| {
        (name, Setting { value, origin: Origin::Environment(variable) })
    });
    Layer { name: "environment", values: values.collect(), ..Layer::default() }
}

fn override_layer(overrides: &[String]) -> Result<Layer, ConfigError> {
    let mut values = BTreeMap::new();
    for text in overrides {
        // The rest may be a secret.
        let start = text.split([' ', ':', '=']).next().unwrap_or_default();
        let pair = text.split_once('=').filter(|(name, _)| !name.trim().is_empty());
        let (name, value) =
            pair.ok_or_else(|| ConfigError::Override(shown_name(start).to_owned()))?;
        values.insert(
            name.trim().to_owned(),
            Setting { value: value.to_owned(), origin: Origin::Override },
        );
    }
    Ok(Layer { name: "overrides", values, ..Layer::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(
        file: impl AsRef<[u8]>,
        environment: &[(&str, &str)],
        overrides: &[&str],
    ) -> Result<Settings, ConfigError> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("server.properties");
        std::fs::write(&path, file).expect("written");
        let environment =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let overrides: Vec<_> = overrides.iter().map(|text| (*text).to_owned()).collect();
        Settings::load(Some(&path), environment, &overrides)
    }

    #[test]
    fn later_layers_win_and_know_where_they_came_from() {
        let settings = load(
            "num.partitions=2\nlog.segment.bytes=2000000\nnode.id=5\nnode.id=6",
            &[
                ("KAFKA_NUM_PARTITIONS", "3"),
                ("KELDA_LOG_SEGMENT_BYTES", "3000000"),
                ("KAFKA_LOG_SEGMENT_BYTES", "4"),
            ],
            &["num.partitions=4"],
        )
        .expect("fine");
        let all: Vec<_> = settings
            .iter()
            .map(|(name, set)| {
                let origin = set.origin.to_string();
                let origin = origin.rsplit('/').next().unwrap_or_default().to_owned();
                (name, set.value.as_str(), origin)
            })
            .collect();
        assert_eq!(
            all,
            [
                (
                    "log.segment.bytes",
                    "3000000",
                    "environment variable KELDA_LOG_SEGMENT_BYTES".to_owned()
                ),
                ("node.id", "6", "server.properties:4".to_owned()),
                ("num.partitions", "4", "--override".to_owned()),
            ]
        );
        assert_eq!(settings.int("message.max.bytes"), 1_048_588);
        assert_eq!(settings.get("log.dirs"), None);
    }

    #[test]
    fn a_wrong_value_names_file_line_name_value_and_what_is_valid() {
        let error = load(
            "# x\nnum.partitions=none\n",
            &[("KAFKA_COMPRESSION_TYPE", "rar")],
            &["log.segment.bytes=x"],
        )
        .expect_err("wrong")
        .to_string();
        assert!(error.contains("server.properties:2: num.partitions=none: expected a 32-bit integer of at least 1 (default 1)"), "{error}");
        assert!(error.contains("environment variable KAFKA_COMPRESSION_TYPE: compression.type=rar: expected one of: uncompressed, zstd, lz4, snappy, gzip, producer (default producer)"), "{error}");
        assert!(
            error.contains("--override: log.segment.bytes=x: expected a 32-bit integer"),
            "{error}"
        );
    }

    #[test]
    fn unknown_names_are_kept_with_a_warning() {
        let settings = load("my.own=1\nnum.io.threads=4", &[], &[]).expect("fine");
        assert_eq!(settings.get("my.own"), Some("1"));
        let warnings = settings.warnings();
        assert!(warnings[0].ends_with(":1: my.own is not a known config"), "{warnings:?}");
        assert_eq!(warnings[1], "these settings have no effect in Kelda: num.io.threads");
    }

    #[test]
    fn a_name_that_is_set_twice_is_told_with_both_lines() {
        let settings = load("node.id=5\n\nnode.id=6", &[], &[]).expect("fine");
        let [warning] = settings.warnings() else { panic!("{:?}", settings.warnings()) };
        let (again, before) = warning.split_once(" is set again: ").expect("both");
        assert!(again.ends_with("server.properties:3: node.id"), "{warning}");
        assert!(before.ends_with("server.properties:1 is ignored"), "{warning}");
    }

    #[test]
    fn messages_stay_short_whatever_was_written() {
        let long = "ä".repeat(100_000);
        let settings = load(format!("{long}=1"), &[], &[]).expect("unknown");
        assert!(settings.warnings()[0].len() < 1000);
        let error = load(format!("num.partitions={long}"), &[], &[]).expect_err("wrong");
        assert!(error.to_string().len() < 1000);
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        for line in [
            "zookeeper.connect=localhost:2181",
            "authorizer.class.name=com.acme.Authorizer",
            "create.topic.policy.class.name=com.acme.Policy",
        ] {
            assert!(load(line, &[], &[]).is_err(), "{line}");
        }
        assert!(
            load("authorizer.class.name=\nremote.log.storage.system.enable=false", &[], &[])
                .is_ok()
        );
    }

    #[test]
    fn problems_stand_in_the_order_of_the_file() {
        let wrong = load("num.partitions=0\nkelda.durability=x\nlog.cleanup.policy=x", &[], &[]);
        let text = wrong.expect_err("three are wrong").to_string();
        let lines: Vec<_> =
            text.lines().filter_map(|line| line.split_once(".properties:")?.1.get(..1)).collect();
        assert_eq!(lines, ["1", "2", "3"], "{text}");
    }

    #[test]
    fn secrets_are_not_shown() {
        let settings =
            load("ssl.keystore.password=geheim\nlistener.name.x.ssl.key.password=geheim", &[], &[])
                .expect("fine");
        for name in ["ssl.keystore.password", "listener.name.x.ssl.key.password", "unknown"] {
            assert!(!settings.problem(name, "").to_string().contains("geheim"));
        }
    }

    #[test]
    fn a_secret_without_its_equals_sign_is_refused_and_not_shown() {
        let secret = "geheim".repeat(5);
        for name in ["kelda.admin.password", "listener.name.x.ssl.key.password"] {
            let joined = format!("{name}{secret}");
            let overrides = [&joined, &format!("{name} {secret}"), &format!("{joined}==")];
            let results = overrides.map(|it| load("", &[], &[it]));
            for result in results.into_iter().chain([load(&joined, &[], &[])]) {
                let error = result.and_then(crate::BrokerConfig::of).expect_err(name).to_string();
                assert!(error.contains(name) && !error.contains("geheim"), "{error}");
            }
        }
    }

    #[test]
    fn a_file_with_two_encodings_is_rejected() {
        let utf16: Vec<_> = "node.id=2\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for parts in [[b"log.dirs=/d\n", &utf16[..]], [&utf16, b"log.dirs=/d\n"]] {
            let error = load(parts.concat(), &[], &[]).expect_err("mixed").to_string();
            assert!(error.contains("line 2 is binary or in another encoding"), "{error}");
        }
    }

    #[test]
    fn a_directory_named_by_the_latin_1_reading_stays_in_use() {
        let root = tempfile::tempdir().expect("a directory");
        let [intended, old] = ["données", "donnÃ©es"].map(|name| root.path().join(name));
        let used = || {
            let settings = load(format!("log.dirs={}", intended.display()), &[], &[]);
            PathBuf::from(settings.expect("valid").text("log.dirs"))
        };
        assert_eq!(used(), intended);
        std::fs::create_dir(&old).expect("created");
        std::fs::write(old.join(META_PROPERTIES), "").expect("written");
        assert_eq!(used(), old);
    }
}
