//! Reads settings with Kafka's listener and mechanism prefixes.

use std::str::FromStr;

use crate::{ConfigError, Mechanism};

/// Returns the value that the user gave to a full setting name, or `None` for the default.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A setting that has a value.
pub(crate) struct Setting {
    /// The name with the prefix that matched.
    pub(crate) key: String,
    pub(crate) value: String,
}

impl Setting {
    pub(crate) fn error(&self, reason: impl Into<String>) -> ConfigError {
        ConfigError::new(&self.key, reason)
    }

    /// Parses one mechanism name of this setting.
    pub(crate) fn mechanism(&self, name: &str) -> Result<Mechanism, ConfigError> {
        Mechanism::from_name(name).ok_or_else(|| {
            let known = Mechanism::ALL.map(Mechanism::name).join(", ");
            self.error(format!("unknown mechanism; use one of {known}"))
        })
    }

    pub(crate) fn list(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim).filter(|item| !item.is_empty())
    }
}

/// The settings of a client, or of one listener and mechanism.
#[derive(Clone)]
pub(crate) struct Settings<'a> {
    get: Lookup<'a>,
    /// In lower case.
    listener: Option<String>,
    mechanism: Option<Mechanism>,
}

impl<'a> Settings<'a> {
    pub(crate) fn of_client(get: Lookup<'a>) -> Self {
        Self { get, listener: None, mechanism: None }
    }

    pub(crate) fn of_listener(listener: &str, get: Lookup<'a>) -> Self {
        Self { get, listener: Some(listener.to_lowercase()), mechanism: None }
    }

    pub(crate) fn with_mechanism(&self, mechanism: Option<Mechanism>) -> Self {
        Self { mechanism, ..self.clone() }
    }

    /// The value of a setting as the user gave it.
    pub(crate) fn raw(&self, key: &str) -> Option<String> {
        (self.get)(key)
    }

    pub(crate) fn listener(&self) -> Option<&str> {
        self.listener.as_deref()
    }

    /// The most specific name of a setting.
    pub(crate) fn full_name(&self, name: &str) -> String {
        match &self.listener {
            Some(listener) => format!("listener.name.{listener}.{}", self.mechanism_name(name)),
            None => name.to_owned(),
        }
    }

    fn mechanism_name(&self, name: &str) -> String {
        match self.mechanism {
            Some(mechanism) => format!("{}.{name}", mechanism.name().to_lowercase()),
            None => name.to_owned(),
        }
    }

    fn exact(&self, key: String) -> Option<Setting> {
        let value = (self.get)(&key)?.trim().to_owned();
        (!value.is_empty()).then_some(Setting { key, value })
    }

    /// A setting that Kafka's brokers read only with the mechanism's prefix.
    pub(crate) fn find_prefixed(&self, name: &str) -> Option<Setting> {
        self.exact(self.full_name(name)).or_else(|| self.exact(self.mechanism_name(name)))
    }

    /// A setting with the most specific prefix that has a value.
    pub(crate) fn find(&self, name: &str) -> Option<Setting> {
        self.find_prefixed(name).or_else(|| self.with_mechanism(None).find_prefixed(name))
    }

    /// A setting that takes no prefix.
    pub(crate) fn global(&self, name: &str) -> Option<String> {
        self.exact(name.to_owned()).map(|setting| setting.value)
    }

    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.find(name).map(|setting| setting.value)
    }

    /// A number or a boolean.
    pub(crate) fn parse<T: FromStr>(&self, name: &str, default: T) -> Result<T, ConfigError> {
        let Some(setting) = self.find(name) else { return Ok(default) };
        let invalid = |_| setting.error("invalid value");
        setting.value.to_lowercase().parse().map_err(invalid)
    }
}
