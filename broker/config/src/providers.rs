//! Kafka's env, file and directory config providers (KIP-421), for static settings only.
//!
//! A reference is `${NAME:KEY}` or `${NAME:PATH:KEY}`. Resolved text is not expanded again, and no
//! error contains it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::security::is_listener_security;
use crate::valid::{ConfigType, items};
use crate::{Settings, definition, properties};

/// The start of the names that configure a provider.
pub(crate) const PREFIX: &str = "config.providers.";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
const UNRESOLVED: &str =
    "cannot resolve a reference that has = or a blank; check its closing brace";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What follows the name of a provider in the names of its settings.
const OPTIONS: [&str; 3] = [".class", ".param.allowlist.pattern", ".param.allowed.paths"];

/// Whether a provider reads this setting.
pub(crate) fn reads(name: &str) -> bool {
    name.starts_with(PREFIX) && OPTIONS.iter().any(|option| name.ends_with(option))
}

/// The provider's setting for which this name is a slip.
pub(crate) fn intended(name: &str) -> Option<String> {
    let rest = name.strip_prefix(PREFIX)?;
    let (provider, option) = rest.split_at(rest.find('.')?);
    let option = crate::nearest::nearest(option, OPTIONS.into_iter())?;
    Some(format!("{PREFIX}{provider}{option}"))
}

/// Replaces the references in a client's properties. As in Kafka's clients, a reference to an
/// undeclared provider is ordinary text.
///
/// # Errors
/// A reference cannot be resolved.
pub fn expand_client_properties(
    properties: &BTreeMap<String, String>,
    environment: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let providers = Providers { settings: properties, environment };
    let expanded = properties.iter().map(|(name, value)| {
        let value = providers.expand("", value).map_err(|error| format!("{name}: {error}"))?;
        Ok((name.clone(), value))
    });
    expanded.collect()
}

/// The settings that declare providers: those of a node or of a client.
pub(crate) trait Declarations {
    fn value(&self, name: &str) -> Option<&str>;

    fn text(&self, name: &str) -> &str {
        self.value(name).unwrap_or_default().trim()
    }
}

impl Declarations for Settings {
    fn value(&self, name: &str) -> Option<&str> {
        self.explicit_value(name)
    }
}

impl Declarations for BTreeMap<String, String> {
    fn value(&self, name: &str) -> Option<&str> {
        self.get(name).map(String::as_str)
    }
}

/// The providers that unexpanded settings declare.
pub(crate) struct Providers<'a> {
    pub(crate) settings: &'a dyn Declarations,
    pub(crate) environment: &'a BTreeMap<String, String>,
}

impl Providers<'_> {
    /// Replaces the references in a setting's value.
    pub(crate) fn expand(&self, name: &str, mut value: &str) -> Result<String, String> {
        let known = definition::find_prefixed(name);
        let is_used = known.is_some_and(|known| {
            known.without_effect.is_none()
                && (!is_listener_security(known.name) || self.may_be_secured())
        });
        let mut expanded = String::new();
        while let Some((before, rest)) = value.split_once("${")
            && let Some((reference, after)) = rest.split_once('}')
        {
            expanded.push_str(before);
            match (reference.split_once(':'), known) {
                (Some((provider, target)), _)
                    if items(self.settings.text("config.providers")).any(|it| it == provider)
                        && (is_used || self.is_built_in(provider)) =>
                {
                    let (path, key) = target.split_once(':').unwrap_or(("", target));
                    // Without its own closing brace, a reference takes in the text that follows.
                    let may_run_on = target.contains(|c: char| c == '=' || c.is_whitespace());
                    let hide = |error| if may_run_on { UNRESOLVED.to_owned() } else { error };
                    expanded.push_str(&self.resolve(provider, path, key).map_err(hide)?);
                }
                (Some(_), _) if is_used => {
                    return Err("the provider is not listed in config.providers".to_owned());
                }
                (None, Some(known)) if known.kind != ConfigType::Password && is_used => {
                    return Err("a reference needs a provider, as in ${env:NAME}".to_owned());
                }
                // Passwords and the settings of other programs may contain such text.
                _ => expanded.extend(["${", reference, "}"]),
            }
            value = after;
        }
        let is_password = known.is_some_and(|known| known.kind == ConfigType::Password);
        if is_used && !is_password && value.contains("${") {
            return Err("a reference has no closing brace".to_owned());
        }
        Ok(expanded + value)
    }

    /// Whether the settings name a secured protocol. TLS and SASL settings are unused otherwise.
    fn may_be_secured(&self) -> bool {
        let names = [
            "listeners",
            "advertised.listeners",
            "listener.security.protocol.map",
            "kelda.admin.security.protocol",
            "kelda.schema.registry.security.protocol",
        ];
        let mut values = names.iter().map(|name| self.settings.text(name).to_ascii_uppercase());
        values.any(|value| ["SSL", "SASL", "${"].iter().any(|part| value.contains(part)))
    }

    fn is_built_in(&self, provider: &str) -> bool {
        self.settings.text(&format!("{PREFIX}{provider}.class")).starts_with(PACKAGE)
    }

    fn resolve(&self, provider: &str, path: &str, key: &str) -> Result<String, String> {
        let class = format!("{PREFIX}{provider}.class");
        match self.settings.text(&class).strip_prefix(PACKAGE) {
            Some("EnvVarConfigProvider") if path.is_empty() => self.variable(provider, key),
            Some("EnvVarConfigProvider") => Err(format!("expected ${{{provider}:VARIABLE}}")),
            Some("FileConfigProvider" | "DirectoryConfigProvider") if path.is_empty() => {
                Err(format!("expected ${{{provider}:PATH:KEY}}"))
            }
            Some("FileConfigProvider") => {
                let entries = properties::parse(&self.read(provider, Path::new(path))?)
                    .map_err(|bad| format!("{path}:{}: malformed \\u escape", bad.line))?;
                let entry = entries.into_iter().rfind(|entry| entry.name == key);
                entry.map(|entry| entry.value).ok_or_else(|| format!("{path} has no key {key}"))
            }
            Some("DirectoryConfigProvider") if key.contains('/') => {
                Err(format!("{key} is not a file name"))
            }
            Some("DirectoryConfigProvider") => {
                let text = properties::decode(&self.read(provider, &Path::new(path).join(key))?);
                Ok(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            _ => Err(format!(
                "{class} must be the full name of a built-in provider: {PACKAGE} followed by \
                 EnvVarConfigProvider, FileConfigProvider or DirectoryConfigProvider"
            )),
        }
    }

    fn variable(&self, provider: &str, key: &str) -> Result<String, String> {
        let allowlist = format!("{PREFIX}{provider}.param.allowlist.pattern");
        if let Some(pattern) = self.settings.value(&allowlist) {
            let matches = kelda_pattern::compile_whole(pattern.trim())
                .map_err(|error| format!("{allowlist} is invalid: {error}"))?
                .is_match(key);
            if !matches.unwrap_or(false) {
                return Err(format!("{key} does not match {allowlist}"));
            }
        }
        let value = self.environment.get(key).cloned();
        value.ok_or_else(|| format!("environment variable {key} is not set"))
    }

    fn read(&self, provider: &str, path: &Path) -> Result<Vec<u8>, String> {
        let shown = path.display();
        let failed = |error: io::Error| format!("cannot read {shown}: {error}");
        let real = path.canonicalize().map_err(failed)?;
        let allowlist = format!("{PREFIX}{provider}.param.allowed.paths");
        let mut allowed = items(self.settings.text(&allowlist)).flat_map(fs::canonicalize);
        if !self.settings.text(&allowlist).is_empty() && !allowed.any(|it| real.starts_with(it)) {
            return Err(format!("{shown} is outside {allowlist}"));
        }
        let mut bytes = Vec::new();
        let mut file = File::open(real).map_err(failed)?.take(FILE_BYTES_MAX + 1);
        file.read_to_end(&mut bytes).map_err(failed)?;
        if file.limit() == 0 {
            return Err(format!("{shown} is larger than {FILE_BYTES_MAX} bytes"));
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConfig;

    /// Loads one setting, in which `~` is a directory of fixtures.
    fn load(setting: &str) -> Result<BrokerConfig, String> {
        let root = tempfile::tempdir().expect("a directory");
        let large = "x".repeat(2 << 20);
        for (name, text) in [
            ("in/p", "\u{feff}k=café\r\na\\:b=colon\r\nr=${env:A}\r\n"),
            ("in/f", "hunter2\n"),
            ("in/large", &large),
            ("in2/f", "hunter2"),
            ("${env:A}/meta.properties", ""),
        ] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, text).expect("written");
        }
        std::os::unix::fs::symlink("../in2/f", root.path().join("in/link")).expect("linked");
        let settings = [
            "config.providers=env,file,dir,vault",
            &format!("{PREFIX}env.class={PACKAGE}EnvVarConfigProvider"),
            &format!("{PREFIX}file.class={PACKAGE}FileConfigProvider"),
            &format!("{PREFIX}dir.class={PACKAGE}DirectoryConfigProvider"),
            "config.providers.vault.class=com.example.Vault",
            "config.providers.file.param.allowed.paths=~/in/p",
            "config.providers.dir.param.allowed.paths=~/absent,~/in",
            setting,
        ]
        .map(|text| text.replace('~', &root.path().to_string_lossy()));
        let allowlist = ("KELDA_CONFIG_PROVIDERS_ENV_PARAM_ALLOWLIST_PATTERN", "A|NONE");
        let environment = [("A", "1"), ("AB", "hunter2"), allowlist]
            .map(|(name, value)| (name.into(), value.into()));
        Settings::load(None, environment, &settings)
            .and_then(BrokerConfig::of)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn references_resolve_as_in_kafka() {
        for (value, expected) in [
            ("x${env:A}y${env::A}", "x1y1"),
            ("${file:~/in/p:k}", "café"),
            ("${file:~/in/p:a:b}", "colon"),
            ("${file:~/in/p:r}", "${env:A}"),
            ("${dir:~/in:f}", "hunter2"),
            ("$a${b}${c", "$a${b}${c"),
            ("a${b:c}", "a${b:c}"),
            ("${vault:a:b}", "${vault:a:b}"),
        ] {
            let config = load(&format!("ssl.key.password={value}")).expect(value);
            assert_eq!(config.settings.text("ssl.key.password"), expected);
            assert!(!format!("{config:?}").contains("hunter2"));
        }
        assert!(load("node.id=${env:A}").expect("valid").settings.warnings().is_empty());
        let secured = |password: &str| {
            let settings =
                ["listeners=SSL://:1".to_owned(), format!("ssl.key.password={password}")];
            Settings::load(None, [], &settings)
        };
        assert!(secured("$a${b}${c").is_ok() && secured("${vault:a:b}").is_err());
        assert!(load("log4j.pattern=${sys:x}").is_ok());
    }

    #[test]
    fn errors_name_the_cause_and_hide_resolved_values() {
        for (setting, cause) in [
            ("log.dirs=${env:NONE}", "NONE is not set"),
            ("log.dirs=${env:AB}", "AB does not match"),
            ("log.dirs=${env:p:A}", "expected ${env:VARIABLE}"),
            ("log.dirs=${A}", "needs a provider"),
            ("log.dirs=${env:A", "no closing brace"),
            ("log.dirs=${other:A}", "not listed in config.providers"),
            ("log.dirs=${vault:a:b}", "config.providers.vault.class must be"),
            ("log.dirs=${file:~/in/p}", "expected ${file:PATH:KEY}"),
            ("log.dirs=${file:~/in/p:x}", "has no key x"),
            ("log.dirs=${file:~/in/f:x}", "is outside"),
            ("log.dirs=${dir:~/in:none}", "cannot read"),
            ("log.dirs=${dir:~/in:large}", "is larger than"),
            ("log.dirs=${dir:~/in:link}", "is outside"),
            ("log.dirs=${dir:~/in/../in2:f}", "is outside"),
            ("log.dirs=${dir:~/in:../in2/f}", "is not a file name"),
            ("log.dirs=~/${env:A}", "holds data"),
            ("node.id=${dir:~/in:f}", "/in:f}: expected"),
            ("listeners=${dir:~/in:f}", "[hidden] is not NAME://HOST:PORT"),
            ("controller.quorum.voters=${dir:~/in:f}", "[hidden] is not ID@HOST:PORT"),
            ("ssl.key.password=hunter2${env:NONE}", "NONE is not set"),
        ] {
            let error = load(setting).expect_err(setting);
            assert!(error.contains(cause) && !error.contains("hunter2"), "{setting}: {error}");
        }
    }
}
