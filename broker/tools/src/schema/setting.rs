//! `kelda schema compatibility` and `kelda schema mode`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use kelda_client::CliError;
use kelda_client::registry::{Registry, segment};
use serde_json::{Value, json};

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
}

impl Change {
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
        if let Some(value) = &self.set {
            let value = value.to_ascii_uppercase().replace('-', "_");
            if !is_value(&value) {
                return Err(CliError::Usage(format!("--set {value}: expected one of {values}")));
            }
            let path = format!("{path}{}", if force { "?force=true" } else { "" });
            registry.call::<Value>("PUT", &path, Some(&json!({name: value})))?;
        } else if self.reset {
            registry.call::<Value>("DELETE", &path, None)?;
        } else if let Some(value) = subject.filter(|it| is_value(&it.to_ascii_uppercase())) {
            eprintln!("kelda: {value} is read as a subject; --set {value} changes the {name}");
        }
        let response: Value = registry.get(&format!("{path}?defaultToGlobal=true"))?;
        if json {
            say!("{}", json!({"subject": subject, name: response[stored]}));
        } else {
            say!("{}", response[stored].as_str().unwrap_or("-"));
        }
        Ok(())
    }
}
