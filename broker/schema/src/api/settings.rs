//! The config and the mode of a scope: a subject, a context, or the empty name for all.

use serde_json::{Value, json};

use super::compatibility::{LEVEL, LEVELS, POLICIES, POLICY};
use super::read::no_subject;
use super::{Call, Operation, Response, contract, readable};
use crate::error::{Result, failure};
use crate::record::{Key, KeyType, Object, to_json};
use crate::subject;

pub(super) const IMPORT: &str = "IMPORT";
const OVERRIDE: &str = "READONLY_OVERRIDE";
/// A setting may grow to this size in a full registry.
const SMALL_BYTES: usize = 200;
/// The first is the default.
const MODES: [&str; 4] = ["READWRITE", "READONLY", OVERRIDE, IMPORT];

fn one_of(names: &[&'static str], value: Option<&Value>) -> Option<&'static str> {
    let text = value?.as_str()?;
    names.iter().copied().find(|name| name.eq_ignore_ascii_case(text))
}

/// The stored name and value of a config's field, or `None` if the field has no effect.
pub(crate) fn config_field(name: String, value: Value) -> Result<Option<(String, Value)>> {
    let name = if name == "compatibility" { LEVEL.to_owned() } else { name };
    let choice = |names: &[&'static str]| {
        one_of(names, Some(&value)).map(Value::from).ok_or_else(|| {
            let what = if name == LEVEL { "level" } else { "policy" };
            failure!(
                INVALID_CONFIG,
                "Invalid compatibility {what}: use one of {}",
                names.join(", ")
            )
        })
    };
    let valid = |is_valid: bool| {
        is_valid
            .then(|| value.clone())
            .ok_or_else(|| failure!(INVALID_CONFIG, "The config {name} cannot be {value}"))
    };
    let value = match name.as_str() {
        _ if value.is_null() => Value::Null,
        LEVEL => choice(&LEVELS)?,
        POLICY => choice(&POLICIES)?,
        "normalize" | "validateFields" | "validateNewSchemas" => {
            let quoted = value.as_str().and_then(|it| it.parse::<bool>().ok());
            quoted.map_or_else(|| valid(value.is_boolean()), |it| Ok(it.into()))?
        }
        "alias" | "compatibilityGroup" => valid(value.is_string())?,
        name if contract::CONFIGS.as_flattened().contains(&name) => {
            valid(contract::is_well_formed(&value))?
        }
        // Some clients send every switch that they know.
        _ if value == false => return Ok(None),
        _ => return Err(failure!(INVALID_CONFIG, "This registry has no config {name}")),
    };
    Ok(Some((name, value)))
}

impl Call<'_> {
    fn own_mode(&self, scope: &str) -> Option<&'static str> {
        one_of(&MODES, self.state.setting(KeyType::Mode, scope)?.get("mode"))
    }

    pub(super) fn mode(&self, scope: &str) -> &'static str {
        let modes = subject::scopes(scope).map(|it| self.own_mode(it));
        if modes.contains(&Some(OVERRIDE)) {
            return OVERRIDE;
        }
        modes.into_iter().flatten().next_back().unwrap_or(MODES[0])
    }

    pub(super) fn require_writable(&self, scope: &str) -> Result<()> {
        let mode = self.mode(scope);
        if !mode.starts_with("READONLY") {
            return Ok(());
        }
        let has_mode = |scope: &&str| self.own_mode(scope) == Some(mode);
        Err(match subject::scopes(scope).into_iter().rfind(has_mode) {
            None | Some("") => failure!(NOT_PERMITTED, "The registry is in {mode} mode"),
            Some(context) if context.ends_with(':') => {
                failure!(NOT_PERMITTED, "Context '{context}' is in {mode} mode")
            }
            Some(subject) => failure!(NOT_PERMITTED, "Subject '{subject}' is in {mode} mode"),
        })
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
        let mut scopes = vec![scope];
        if kind == KeyType::Mode
            && self.request.flag("recursive")
            && subject::split(scope).1.is_empty()
        {
            scopes =
                self.state.scopes(kind, scope).filter(|it| subject::context(it) == scope).collect();
            scopes.iter().try_for_each(|it| self.require(Operation::Configure, it))?;
        } else if self.state.setting(kind, scope).is_none()
            && !subject::is_global(scope)
            && !self.request.flag("recursive")
        {
            return Err(no_subject(scope));
        }
        if kind == KeyType::Config {
            self.require_writable(scope)?;
        }
        Ok(self.unset(kind, scope, &scopes, before))
    }

    fn unset(&self, kind: KeyType, scope: &str, scopes: &[&str], response: Response) -> Response {
        let set = scopes.iter().filter(|it| self.state.setting(kind, it).is_some());
        let records =
            set.flat_map(|it| self.state.tombstones(Key::bytes(kind, it, None))).collect();
        response.after(records, json!({"action": "unset", "subject": scope, "setting": kind}))
    }

    fn fields(&self) -> Result<Object> {
        if self.request.body.len() > contract::BYTES_MAX {
            return Err(failure!(BAD_REQUEST, "A config or a mode has at most 64 KiB"));
        }
        self.request.json()
    }

    pub(super) fn put_config(&self, scope: &str) -> Result<Response> {
        let mut changed = Object::new();
        for (name, mut value) in self.fields()? {
            if contract::CONFIGS.as_flattened().contains(&&*name) && !value.is_null() {
                readable::convert(&name, &mut value)?;
            }
            let Some((name, value)) = config_field(name, value)? else { continue };
            // The level has two names, of which a client may set one to null.
            if !value.is_null() || !changed.contains_key(&name) {
                changed.insert(name, value);
            }
        }
        if changed.is_empty() {
            return Err(failure!(
                INVALID_CONFIG,
                "The body sets no known config, such as \"compatibility\""
            ));
        }
        self.require_writable(scope)?;
        let mut echo = self.state.setting(KeyType::Config, scope).unwrap_or_default();
        echo.extend(changed.clone());
        echo.retain(|_, value| !value.is_null());
        if let Some(level) = echo.remove(LEVEL) {
            echo.insert("compatibility".to_owned(), level);
        }
        self.store(KeyType::Config, scope, changed, Response::json(&echo))
    }

    pub(super) fn put_mode(&self, scope: &str) -> Result<Response> {
        let fields = self.fields()?;
        if fields.get("mode").is_some_and(Value::is_null) {
            return Ok(self.unset(KeyType::Mode, scope, &[scope], Response::json(&json!({}))));
        }
        let mode = one_of(&MODES, fields.get("mode"));
        let mode = mode.ok_or_else(|| {
            failure!(INVALID_MODE, "Invalid mode: use one of {}", MODES.join(", "))
        })?;
        let starts_import = mode == IMPORT && self.mode(scope) != IMPORT;
        let has_schemas = || match scope {
            subject::GLOBAL => self.state.with_prefix("").any(|it| !it.is_deleted),
            _ => self.state.within(scope).any(|it| !it.is_deleted),
        };
        if starts_import && !self.request.flag("force") && has_schemas() {
            return Err(failure!(
                NOT_PERMITTED,
                "Schemas exist already: force=true, or --force, starts IMPORT mode anyway"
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
        if changed.iter().all(|(name, new)| value.get(name).unwrap_or(&Value::Null) == new) {
            return Ok(response);
        }
        let size_before = to_json(&value).len();
        subject::check(scope)?;
        // Metadata and rules may hold secrets.
        let shown = changed
            .iter()
            .map(|(name, it)| (name, if it.is_object() { "[hidden]".into() } else { it.clone() }));
        let change = json!({"action": "set", "subject": scope, "setting": kind, "value": Value::from_iter(shown)});
        value.extend(changed);
        value.retain(|_, it| !it.is_null());
        if value.is_empty() {
            return Ok(self.unset(kind, scope, &[scope], response));
        }
        // A level or a mode can always be replaced by one with a longer name.
        let is_new = self.state.setting(kind, scope).is_none();
        let size = to_json(&value).len();
        if !scope.is_empty() && (is_new || size > size_before.max(SMALL_BYTES)) {
            self.require_room()?;
        }
        value.extend((!scope.is_empty()).then(|| ("subject".to_owned(), scope.into())));
        Ok(response.after(vec![(Key::bytes(kind, scope, None), Some(to_json(&value)))], change))
    }
}
