//! Typed lookups of settings and environment variables. A blank value counts as not set.

use std::fmt::Display;
use std::ops::RangeInclusive;

use crate::Error;

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct Source<'a> {
    setting: Lookup<'a>,
    variable: Lookup<'a>,
    /// What the names of the plugin's settings start with.
    prefix: String,
}

impl<'a> Source<'a> {
    pub(super) fn new(setting: Lookup<'a>, variable: Lookup<'a>) -> Self {
        let prefix = trimmed(setting("remote.log.storage.manager.impl.prefix"));
        Self { setting, variable, prefix: prefix.unwrap_or_else(|| "rsm.config.".to_owned()) }
    }

    /// A setting of the broker.
    pub(super) fn own(&self, name: &str) -> Option<String> {
        trimmed((self.setting)(name))
    }

    pub(super) fn own_flag(&self, name: &str) -> Result<bool, Error> {
        self.own(name).map_or(Ok(false), |text| boolean(name, &text))
    }

    /// A setting of the plugin, named without the prefix.
    pub(super) fn plugin(&self, name: &str) -> Option<String> {
        self.own(&self.full_name(name))
    }

    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, Error> {
        self.plugin(name).map(|text| boolean(&self.full_name(name), &text)).transpose()
    }

    pub(super) fn number(
        &self,
        name: &str,
        valid: RangeInclusive<u64>,
    ) -> Result<Option<u64>, Error> {
        let Some(text) = self.plugin(name) else { return Ok(None) };
        match text.parse() {
            Ok(number) if valid.contains(&number) => Ok(Some(number)),
            _ => Err(self.error(name, format!("must be {} to {}", valid.start(), valid.end()))),
        }
    }

    /// The first of these environment variables that is set.
    pub(super) fn variable(&self, names: &[&str]) -> Option<String> {
        names.iter().find_map(|name| trimmed((self.variable)(name)))
    }

    pub(super) fn full_name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// An error about a setting of the plugin. It omits the value, which may be a secret.
    pub(super) fn error(&self, name: &str, problem: impl Display) -> Error {
        Error::setting(&self.full_name(name), problem)
    }
}

fn trimmed(value: Option<String>) -> Option<String> {
    value.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty())
}

fn boolean(name: &str, text: &str) -> Result<bool, Error> {
    kelda_config::valid::boolean(text).ok_or_else(|| Error::setting(name, "must be true or false"))
}
