//! `kelda schema compatibility` and `kelda schema mode`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::registry::{Registry, segment};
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
        path: &str,
        wanted: Option<&str>,
    ) -> Result<Preview, CliError> {
        let response: Value = registry.get(&format!("{path}?defaultToGlobal=true"))?;
        let (owner, old) =
            (self.subject.as_deref().unwrap_or("all subjects"), response[setting.stored].as_str());
        let (from, to) = (old.unwrap_or("-"), wanted.unwrap_or("its default"));
        let text = format!("The {} of {owner} changes from {from} to {to}.", setting.name);
        let preview = Preview::new(owner).depends_on(old).say(Weight::Plain, text);
        Ok(match wanted.filter(|_| wanted != old).and_then(caution) {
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
        let is_value = |text: &str| values.split(", ").any(|it| it == text);
        let subject = self.subject.as_deref();
        let path =
            subject.map_or_else(|| route.to_owned(), |it| format!("{route}/{}", segment(it)));
        let wanted = self.set.as_ref().map(|it| it.to_ascii_uppercase().replace('-', "_"));
        let config = subject.and_then(|it| registry.get(&format!("/config/{}", segment(it))).ok());
        let config: Map<String, Value> = config.unwrap_or_default();
        if let Some(value) = wanted.as_ref().filter(|it| !is_value(it)) {
            return Err(CliError::Usage(format!("--set {value}: expected one of {values}")));
        }
        let preview = || self.preview(registry, setting, &path, wanted.as_deref());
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
        } else if let Some(value) = subject.filter(|it| is_value(&it.to_ascii_uppercase())) {
            errln!("kelda: {value} is read as a subject; --set {value} changes the {name}");
        }
        let response: Value = registry.get(&format!("{path}?defaultToGlobal=true"))?;
        let notice = match (config.get("alias").and_then(Value::as_str), &wanted, subject) {
            (Some(target), ..) if !target.is_empty() => {
                Some(format!("the subject is an alias, so the {name} of {target} applies"))
            }
            (_, Some(wanted), _) if response[stored] != **wanted => {
                Some(format!("the {name} of the context or the registry overrides {wanted}"))
            }
            (_, Some(_), Some(subject))
                if !subject.ends_with(':')
                    && registry
                        .versions(subject, true)
                        .is_err_and(|it| it.status() == Some(404)) =>
            {
                Some(format!("subject {subject} has no versions yet"))
            }
            _ => None,
        };
        notice.iter().for_each(|it| errln!("kelda: {}", escape::line(it)));
        if json {
            say!("{}", json!({"subject": subject, name: response[stored]}));
        } else {
            say!("{}", response[stored].as_str().unwrap_or("-"));
        }
        Ok(())
    }
}
