//! The config and the mode of a scope: a subject, a context, or the empty name for all.

use serde_json::{Value, json};

use super::compatibility::{LEVEL, LEVELS};
use super::read::no_subject;
use super::{Call, Response, contract};
use crate::error::{Result, failure};
use crate::record::{Key, KeyType, Object, to_json};
use crate::subject;

pub(super) const IMPORT: &str = "IMPORT";
const OVERRIDE: &str = "READONLY_OVERRIDE";
/// The first is the default.
const MODES: [&str; 4] = ["READWRITE", "READONLY", OVERRIDE, IMPORT];

fn one_of(names: &[&'static str], value: Option<&Value>) -> Option<&'static str> {
    let text = value?.as_str()?;
    names.iter().copied().find(|name| name.eq_ignore_ascii_case(text))
}

impl Call<'_> {
    pub(super) fn mode(&self, scope: &str) -> &'static str {
        let own = |scope| one_of(&MODES, self.state.setting(KeyType::Mode, scope)?.get("mode"));
        let modes = [scope, subject::context(scope), ""].map(own);
        if modes.contains(&Some(OVERRIDE)) {
            return OVERRIDE;
        }
        modes.into_iter().flatten().next().unwrap_or(MODES[0])
    }

    pub(super) fn require_writable(&self, scope: &str) -> Result<()> {
        match self.mode(scope) {
            mode if !mode.starts_with("READONLY") => Ok(()),
            mode if scope.is_empty() => {
                Err(failure!(NOT_PERMITTED, "The registry is in {mode} mode"))
            }
            mode => Err(failure!(NOT_PERMITTED, "Subject '{scope}' is in {mode} mode")),
        }
    }

    fn effective(&self, kind: KeyType, scope: &str) -> Response {
        if kind == KeyType::Mode {
            return Response::json(&json!({"mode": self.mode(scope)}));
        }
        let mut config = self.state.inherited(kind, scope);
        config.entry(LEVEL).or_insert_with(|| LEVELS[0].into());
        Response::json(&config)
    }

    pub(super) fn get_setting(&self, kind: KeyType, scope: &str) -> Result<Response> {
        let is_inherited =
            subject::split(scope).1.is_empty() || self.request.flag("defaultToGlobal");
        match kind {
            _ if is_inherited || self.state.setting(kind, scope).is_some() => {
                Ok(self.effective(kind, scope))
            }
            KeyType::Mode => Err(failure!(NO_MODE, "Subject '{scope}' has no mode of its own")),
            _ => Err(failure!(NO_CONFIG, "Subject '{scope}' has no config of its own")),
        }
    }

    pub(super) fn delete_setting(&self, kind: KeyType, scope: &str) -> Result<Response> {
        let before = self.effective(kind, scope);
        if self.state.setting(kind, scope).is_none() {
            return if scope.is_empty() { Ok(before) } else { Err(no_subject(scope)) };
        }
        if kind == KeyType::Config {
            self.require_writable(scope)?;
        }
        let change = json!({"action": "unset", "subject": scope, "setting": kind});
        Ok(before.after(self.state.tombstones(Key::bytes(kind, scope, None)), change))
    }

    fn fields(&self) -> Result<Object> {
        if self.request.body.len() > contract::BYTES_MAX {
            return Err(failure!(BAD_REQUEST, "A config or a mode has at most 64 KiB"));
        }
        self.request.json()
    }

    pub(super) fn put_config(&self, scope: &str) -> Result<Response> {
        self.require_writable(scope)?;
        let mut changed = Object::new();
        for (name, value) in self.fields()?.into_iter().filter(|(_, value)| !value.is_null()) {
            let is_valid = match name.as_str() {
                "compatibility" | LEVEL => {
                    let level = one_of(&LEVELS, Some(&value)).ok_or_else(|| {
                        failure!(
                            INVALID_CONFIG,
                            "Invalid compatibility level: use one of {}",
                            LEVELS.join(", ")
                        )
                    })?;
                    changed.insert(LEVEL.to_owned(), level.into());
                    continue;
                }
                "normalize" => value.is_boolean(),
                "alias" => value.is_string() && !subject::split(scope).1.is_empty(),
                "compatibilityGroup" => value.is_string(),
                name if contract::CONFIGS.as_flattened().contains(&name) => value.is_object(),
                _ => continue,
            };
            if !is_valid {
                return Err(failure!(INVALID_CONFIG, "The config {name} cannot be {value} here"));
            }
            changed.insert(name, value);
        }
        if changed.is_empty() {
            return Err(failure!(
                INVALID_CONFIG,
                "The body sets no known config, such as \"compatibility\""
            ));
        }
        let mut echo = changed.clone();
        if let Some(level) = echo.remove(LEVEL) {
            echo.insert("compatibility".to_owned(), level);
        }
        self.store(KeyType::Config, scope, changed, Response::json(&echo))
    }

    pub(super) fn put_mode(&self, scope: &str) -> Result<Response> {
        let mode = one_of(&MODES, self.fields()?.get("mode"));
        let mode = mode.ok_or_else(|| {
            failure!(INVALID_MODE, "Invalid mode: use one of {}", MODES.join(", "))
        })?;
        let starts_import = mode == IMPORT && self.mode(scope) != IMPORT;
        if starts_import
            && !self.request.flag("force")
            && self.state.within(scope).any(|it| !it.is_deleted)
        {
            return Err(failure!(
                NOT_PERMITTED,
                "Schemas exist already: force=true starts IMPORT mode anyway"
            ));
        }
        let changed = Object::from_iter([("mode".to_owned(), mode.into())]);
        let response = Response::json(&changed);
        self.store(KeyType::Mode, scope, changed, response)
    }

    fn store(
        &self,
        kind: KeyType,
        scope: &str,
        changed: Object,
        response: Response,
    ) -> Result<Response> {
        let mut value = self.state.setting(kind, scope).unwrap_or_default();
        if changed.iter().all(|(name, new)| value.get(name) == Some(new)) {
            return Ok(response);
        }
        if value.is_empty() && !scope.is_empty() {
            subject::check(scope)?;
            self.require_room()?;
        }
        // Metadata and rules may hold secrets.
        let shown = changed
            .iter()
            .map(|(name, it)| (name, if it.is_object() { "[hidden]".into() } else { it.clone() }));
        let change = json!({"action": "set", "subject": scope, "setting": kind, "value": Value::from_iter(shown)});
        value.extend(changed);
        value.extend((!scope.is_empty()).then(|| ("subject".to_owned(), scope.into())));
        Ok(response.after(vec![(Key::bytes(kind, scope, None), Some(to_json(&value)))], change))
    }
}
