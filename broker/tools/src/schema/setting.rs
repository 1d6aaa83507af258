//! `kelda schema compatibility` and `kelda schema mode`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::registry::{Registry, context, qualified, segment};
use kelda_client::{CliError, escape};
use serde_json::{Map, Value, json};

use crate::consent::Acts;
use crate::say;

/// A setting of the registry that a subject can override.
pub(super) struct Setting {
    route: &'static str,
    /// The field of a request, and of the command's JSON output.
    name: &'static str,
    /// The field of a response to GET.
    stored: &'static str,
    values: &'static str,
}

pub(super) const COMPATIBILITY: Setting = Setting {
    route: "/config",
    name: "compatibility",
    stored: "compatibilityLevel",
    values: "BACKWARD, BACKWARD_TRANSITIVE, FORWARD, FORWARD_TRANSITIVE, FULL, FULL_TRANSITIVE, NONE",
};
pub(super) const MODE: Setting = Setting {
    route: "/mode",
    name: "mode",
    stored: "mode",
    values: "READWRITE, READONLY, READONLY_OVERRIDE, IMPORT",
};

impl Setting {
    fn has_value(&self, text: &str) -> bool {
        self.values.split(", ").any(|it| it == text)
    }

    fn path(&self, subject: Option<&str>) -> String {
        let route = self.route;
        subject.map_or_else(|| route.to_owned(), |it| format!("{route}/{}", segment(it)))
    }

    /// The value that applies to a subject, or to all.
    fn effective(
        &self,
        registry: &Registry<'_>,
        subject: Option<&str>,
    ) -> Result<String, CliError> {
        let response: Value =
            registry.get(&format!("{}?defaultToGlobal=true", self.path(subject)))?;
        let value = response[self.stored].as_str().map(str::to_owned);
        value.ok_or_else(|| {
            CliError::Failed(format!("the registry's response has no {}", self.name))
        })
    }

    /// Apicurio keeps the level NONE, and Confluent's registry gives a subject that has other
    /// configs its built-in level. Both report success.
    fn check_reset(
        &self,
        registry: &Registry<'_>,
        subject: &str,
        value: &str,
    ) -> Result<(), CliError> {
        let parent = Some(context(subject)).filter(|it| !it.is_empty());
        // The login may be unable to read the context's.
        match self.effective(registry, parent) {
            Ok(default) if default != value && !subject.ends_with(':') => {
                let text = format!("the registry keeps {value}, although the default is {default}");
                Err(CliError::Failed(escape::line(&text).into_owned()))
            }
            _ => Ok(()),
        }
    }
}

fn spelled(value: &str) -> String {
    value.to_ascii_uppercase().replace('-', "_")
}

fn is_unknown(registry: &Registry<'_>, subject: &str) -> bool {
    registry.versions(subject, true).is_err_and(|it| it.status() == Some(404))
}

/// Empty if the subject has none, or the login may not read it.
fn config_of(
    registry: &Registry<'_>,
    subject: Option<&str>,
) -> Result<Map<String, Value>, CliError> {
    match subject.map(|it| registry.get(&COMPATIBILITY.path(Some(it)))) {
        Some(Err(error)) if !matches!(error.status(), Some(403 | 404)) => Err(error.into()),
        config => Ok(config.and_then(Result::ok).unwrap_or_default()),
    }
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("scope"))]
pub(super) struct Change {
    /// The subject.
    #[arg(group = "scope", value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Select the default of all subjects.
    #[arg(long, group = "scope")]
    global: bool,
    /// The new value.
    #[arg(long, value_name = "VALUE", requires = "scope")]
    set: Option<String>,
    /// Remove the subject's own value, so that the default applies.
    #[arg(long, requires = "subject", conflicts_with_all = ["set", "global"])]
    reset: bool,
    #[command(flatten)]
    mode: Acts,
}

fn caution(value: &str) -> Option<&'static str> {
    match value {
        "NONE" => Some("The registry then accepts schemas that consumers cannot read."),
        "READONLY" | "READONLY_OVERRIDE" | "IMPORT" => {
            Some("Producers can then register no new schema.")
        }
        _ => None,
    }
}

impl Change {
    fn preview(
        &self,
        registry: &Registry<'_>,
        setting: &Setting,
        wanted: Option<&str>,
    ) -> Result<Preview, CliError> {
        let from = setting.effective(registry, self.subject.as_deref())?;
        let (owner, to) =
            (self.subject.as_deref().unwrap_or("all subjects"), wanted.unwrap_or("its default"));
        let text = format!("The {} of {owner} changes from {from} to {to}.", setting.name);
        let preview = Preview::new(owner).depends_on(&from).say(Weight::Plain, text);
        Ok(match wanted.filter(|it| *it != from).and_then(caution) {
            Some(text) => preview.say(Weight::Caution, text),
            None => preview,
        })
    }

    pub(super) fn run(
        &self,
        registry: &Registry<'_>,
        setting: &Setting,
        force: bool,
        json: bool,
    ) -> Result<(), CliError> {
        let Setting { route, name, stored, values } = *setting;
        let subject = self.subject.as_deref();
        let wanted = self.set.as_deref().map(spelled);
        if let Some(value) = wanted.as_ref().filter(|it| !setting.has_value(it)) {
            return Err(CliError::Usage(format!("--set {value}: expected one of {values}")));
        }
        let (path, config) = (setting.path(subject), config_of(registry, subject)?);
        let alias = config.get("alias").and_then(Value::as_str).filter(|it| !it.is_empty());
        let alias = alias.filter(|_| subject.is_some_and(|it| !it.ends_with(':')));
        self.check_subject(registry, setting, alias)?;
        let preview = || self.preview(registry, setting, wanted.as_deref());
        if (wanted.is_some() || self.reset) && !self.mode.consent().obtain(preview)? {
            if json {
                say!("{}", json!({"subject": subject, name: wanted, "executed": false}));
            } else {
                let (owner, value) =
                    (subject.unwrap_or("all subjects"), wanted.as_deref().unwrap_or("its default"));
                say!("would set the {name} of {owner} to {value}");
            }
            return Ok(());
        }
        if let Some(value) = &wanted {
            let path = format!("{path}{}", if force { "?force=true" } else { "" });
            registry.call::<Value>("PUT", &path, Some(&json!({name: value})))?;
        } else if self.reset && route == COMPATIBILITY.route && config.keys().any(|it| it != stored)
        {
            // DELETE would remove the subject's other configs too.
            registry.call::<Value>("PUT", &path, Some(&json!({name: null})))?;
        } else if self.reset {
            registry.call::<Value>("DELETE", &path, None).map_err(|error| {
                match error.status() {
                    Some(404) => {
                        CliError::NotFound(format!("the subject has no {name} of its own"))
                    }
                    _ => error.into(),
                }
            })?;
        }
        let target = alias.zip(subject).map(|(target, subject)| qualified(target, subject));
        let value = setting.effective(registry, target.as_deref().or(subject))?;
        if json {
            say!("{}", json!({"subject": subject, name: value}));
        } else {
            say!("{value}");
        }
        let notice = match (target, wanted, subject) {
            (Some(target), ..) => {
                format!("the subject is an alias, so the {name} of {target} applies")
            }
            (_, Some(wanted), _) if value != wanted => {
                return Err(CliError::Failed(format!(
                    "the {name} of the context or the registry overrides {wanted}"
                )));
            }
            (_, Some(_), Some(subject))
                if !subject.ends_with(':') && is_unknown(registry, subject) =>
            {
                format!("subject {subject} has no versions yet")
            }
            (_, None, Some(subject)) if self.reset => {
                return setting.check_reset(registry, subject, &value);
            }
            _ => return Ok(()),
        };
        errln!("kelda: {}", escape::line(&notice));
        Ok(())
    }

    /// Refuses a command that would not do what it seems to.
    fn check_subject(
        &self,
        registry: &Registry<'_>,
        setting: &Setting,
        alias: Option<&str>,
    ) -> Result<(), CliError> {
        let (Some(subject), name) = (self.subject.as_deref(), setting.name) else { return Ok(()) };
        match (alias, &self.set) {
            (Some(target), Some(_)) => {
                let text = format!("{subject} is an alias: set the {name} of {target}");
                Err(CliError::Failed(escape::line(&text).into_owned()))
            }
            (None, None)
                if !self.reset
                    && setting.has_value(&spelled(subject))
                    && is_unknown(registry, subject) =>
            {
                Err(CliError::Usage(format!(
                    "{subject} is no subject; --set {subject} with a subject or --global changes the {name}"
                )))
            }
            _ => Ok(()),
        }
    }
}
