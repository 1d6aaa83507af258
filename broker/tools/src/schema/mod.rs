//! `kelda schema`: the subjects of Kelda's registry, or of any other with Confluent's REST API.

mod setting;
mod source;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, value_parser};
use kelda_client::admin::preview::{Preview, schema_deletion, schema_registration};
use kelda_client::connect::ConnectArgs;
use kelda_client::registry::{Definition, Error, Registry, RegistryArgs, Verdict, Version};
use kelda_client::{CliError, escape};
use kelda_config::nearest::nearest;
use kelda_serdes::{Guid, SchemaId};
use serde_json::{Value, json};

use self::setting::{COMPATIBILITY, Change, MODE};
use self::source::Source;
use crate::consent::{Acts, Consent};
use crate::group::print::table;
use crate::output::{payload, print_raw};
use crate::{counted, say};

const SUBJECT_NOT_FOUND: i64 = 40401;
const VERSION_NOT_FOUND: i64 = 40402;
const SUBJECT_SOFT_DELETED: i64 = 40404;
const SUBJECT_NOT_SOFT_DELETED: i64 = 40405;
const VERSION_SOFT_DELETED: i64 = 40406;
const VERSION_NOT_SOFT_DELETED: i64 = 40407;

/// `kelda schema`.
#[derive(Debug, Args)]
pub struct Schemas {
    #[command(subcommand)]
    action: Action,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    registry: RegistryArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the subjects, or the versions of one subject.
    List {
        /// List the versions of this subject.
        subject: Option<String>,
        /// Include soft-deleted subjects or versions.
        #[arg(long)]
        deleted: bool,
    },
    /// Print a schema. Its id, version and references go to standard error.
    #[command(visible_alias = "describe", disable_version_flag = true)]
    Show(Show),
    /// Register a schema as the next version of a subject, unless the subject has it.
    Register {
        #[command(flatten)]
        source: Source,
        /// Normalize the schema first.
        #[arg(long)]
        normalize: bool,
        /// Give the schema this id. The subject must be in IMPORT mode.
        #[arg(long, value_parser = value_parser!(i32).range(1..))]
        id: Option<i32>,
        #[command(flatten)]
        mode: Acts,
    },
    /// Check a schema against a subject without registering it. Exits with 1 if it is incompatible.
    #[command(disable_version_flag = true)]
    Check {
        #[command(flatten)]
        source: Source,
        /// Compare with only this version. Default: those that the compatibility level selects.
        #[arg(long, short, value_parser = value_parser!(i32).range(1..))]
        version: Option<i32>,
        /// Normalize the schema first.
        #[arg(long)]
        normalize: bool,
    },
    /// Soft-delete a subject or one version. Records that use it can still be decoded.
    #[command(disable_version_flag = true)]
    Delete(Delete),
    /// Show or set the compatibility level: BACKWARD, FORWARD, FULL, their _TRANSITIVE forms or NONE.
    Compatibility(Change),
    /// Show or set the mode: READWRITE, READONLY, READONLY_OVERRIDE or IMPORT.
    Mode {
        #[command(flatten)]
        change: Change,
        /// Set IMPORT although schemas exist.
        #[arg(long, requires = "set")]
        force: bool,
    },
}

#[derive(Debug, Args)]
struct Show {
    /// The subject.
    #[arg(required_unless_present_any = ["id", "guid"])]
    subject: Option<String>,
    /// The version. Default: the latest.
    #[arg(long, short, value_parser = value_parser!(i32).range(1..))]
    version: Option<i32>,
    /// Print the schema with this id. A subject then selects only its context.
    #[arg(long, conflicts_with = "version")]
    id: Option<i32>,
    /// Print the schema with this GUID.
    #[arg(long, conflicts_with_all = ["subject", "version", "id"], value_parser = guid)]
    guid: Option<Guid>,
    /// Also find a soft-deleted version.
    #[arg(long)]
    deleted: bool,
}

fn guid(text: &str) -> Result<Guid, &'static str> {
    Guid::parse(text).ok_or("expected the form of a UUID")
}

#[derive(Debug, Args)]
struct Delete {
    /// The subject.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    /// Delete only this version.
    #[arg(long, short, value_parser = value_parser!(i32).range(1..))]
    version: Option<i32>,
    /// Erase what was soft-deleted before. Records that use it can no longer be decoded.
    #[arg(long)]
    permanent: bool,
    /// Succeed if there is nothing to delete.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    mode: Acts,
}

impl Schemas {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        let (registry, json) = (&mut self.registry.open(&self.connect)?, self.json);
        match self.action {
            Action::List { subject: None, deleted } => subjects(registry, deleted, json),
            Action::List { subject: Some(name), deleted } => {
                versions(registry, &name, deleted, json)
            }
            Action::Show(show) => show.run(registry, json),
            Action::Register { source, normalize, id, mode } if mode.consent().is_dry_run() => {
                let definition = source.read(registry)?;
                check_mode(registry, (&source.subject, &definition), normalize, id)?;
                check(registry, (&source.subject, &definition), None, normalize, json)
            }
            Action::Register { source, normalize, id, mode } => {
                register(registry, &source, (normalize, id), mode.consent(), json)
            }
            Action::Check { source, version, normalize } => check(
                registry,
                (&source.subject, &source.read(registry)?),
                version,
                normalize,
                json,
            ),
            Action::Delete(delete) => delete.run(registry, json),
            Action::Compatibility(change) => change.run(registry, &COMPATIBILITY, false, json),
            Action::Mode { change, force } => change.run(registry, &MODE, force, json),
        }
    }
}

/// A version of a subject, or the latest.
pub(crate) fn find(
    registry: &Registry<'_>,
    subject: &str,
    version: Option<i32>,
    deleted: bool,
) -> Result<Version, CliError> {
    registry.version(subject, version, deleted).map_err(|error| explain(registry, subject, error))
}

/// Suggests a name for an unknown subject.
fn explain(registry: &Registry<'_>, subject: &str, error: Error) -> CliError {
    if error.code() != Some(SUBJECT_NOT_FOUND) {
        return error.into();
    }
    let subjects = registry.subjects(false).unwrap_or_default();
    let names = || subjects.iter().map(String::as_str);
    let of_topic = names().find(|name| name.strip_suffix("-value") == Some(subject));
    let is_soft_deleted = registry.versions(subject, true).is_ok();
    let hint = match of_topic.or_else(|| nearest(subject, names())) {
        _ if is_soft_deleted => "it is soft-deleted: see `kelda schema list --deleted`".to_owned(),
        Some(near) => format!("nearest: {near}"),
        None => "see `kelda schema list`".to_owned(),
    };
    CliError::NotFound(escape::line(&format!("subject {subject} not found; {hint}")).into_owned())
}

fn summary(found: &Version) -> Value {
    let Version { subject, version, id, definition, .. } = found;
    json!({"subject": subject, "version": version, "id": id, "type": definition.type_name()})
}

fn headline(found: &Version) -> String {
    let Version { subject, version, id, definition, .. } = found;
    format!("{subject} version {version}: {} schema with id {id}", definition.type_name())
}

fn subjects(registry: &Registry<'_>, deleted: bool, json: bool) -> Result<(), CliError> {
    let (subjects, omission) = registry.listed_subjects(deleted)?;
    if json {
        say!("{}", json!(subjects));
    } else {
        subjects.iter().for_each(|subject| say!("{subject}"));
    }
    omission.map_or(Ok(()), |it| Err(CliError::Incomplete(it.to_string())))
}

fn versions(
    registry: &Registry<'_>,
    subject: &str,
    deleted: bool,
    json: bool,
) -> Result<(), CliError> {
    let all = registry.versions(subject, deleted).map_err(|it| explain(registry, subject, it))?;
    let live = match registry.versions(subject, false) {
        Err(error) if error.status() == Some(404) => Vec::new(),
        live => live?,
    };
    let (mut objects, mut rows) = (Vec::new(), Vec::new());
    for version in all {
        let found = registry.version(subject, Some(version), true)?;
        let state = if live.contains(&version) { "live" } else { "deleted" };
        let mut object = summary(&found);
        object["state"] = state.into();
        objects.push(object);
        let format = found.definition.type_name();
        rows.push(vec![version.to_string(), found.id.to_string(), format.into(), state.into()]);
    }
    if json {
        say!("{}", Value::from(objects));
    } else {
        table(&["VERSION", "ID", "TYPE", "STATE"], &rows);
    }
    Ok(())
}

impl Show {
    fn run(&self, registry: &mut Registry<'_>, json: bool) -> Result<(), CliError> {
        let resolved = self.guid.map(|it| registry.resolve(SchemaId::Guid(it), "")).transpose()?;
        let (id, context) = resolved.unzip();
        let subject = context.as_deref().or(self.subject.as_deref());
        let (mut object, headline, definition) = if let Some(id) = id.or(self.id) {
            let definition = registry.definition(id, subject)?;
            let format = definition.type_name();
            (json!({"id": id, "type": format}), format!("{format} schema with id {id}"), definition)
        } else {
            let found = find(registry, subject.unwrap_or_default(), self.version, self.deleted)?;
            (summary(&found), headline(&found), found.definition)
        };
        if json {
            object["schema"] = definition.text().into();
            object["references"] = json!(definition.references());
            say!("{object}");
            return Ok(());
        }
        errln!("{}", escape::line(&headline));
        for it in definition.references() {
            let line = format!("reference {}={}:{}", it.name, it.subject, it.version);
            errln!("{}", escape::line(&line));
        }
        let pretty = registry.parse(&definition, subject).map(|schema| schema.pretty());
        let text = pretty.unwrap_or_else(|_| definition.text().to_owned());
        print_raw(&payload(text.trim_end().as_bytes()));
        Ok(())
    }
}

fn register(
    registry: &Registry<'_>,
    source: &Source,
    (normalize, id): (bool, Option<i32>),
    consent: Consent,
    json: bool,
) -> Result<(), CliError> {
    let definition = source.read(registry)?.with_id(id);
    consent
        .obtain(|| Ok(schema_registration(registry, &source.subject, &definition, normalize)))?;
    let registered = registry.register(&source.subject, &definition, normalize)?;
    if let Ok(latest) = registry.version(&source.subject, None, false)
        && latest.version > registered.version
    {
        errln!(
            "kelda: the subject has this schema already; its latest version is {}",
            latest.version
        );
    }
    if json {
        say!("{}", summary(&registered));
    } else {
        say!("{}", headline(&registered));
    }
    Ok(())
}

/// Fails if the subject's mode would refuse a registration.
fn check_mode(
    registry: &Registry<'_>,
    (subject, definition): (&str, &Definition),
    normalize: bool,
    id: Option<i32>,
) -> Result<(), CliError> {
    let Some(mode) = registry.mode(subject) else { return Ok(()) };
    let consequence = match (&*mode, id) {
        ("IMPORT", None) => "a new schema needs --id",
        ("READONLY" | "READONLY_OVERRIDE", _) => "it takes no new schema",
        ("READWRITE", Some(_)) => "the registry chooses the id",
        _ => return Ok(()),
    };
    match registry.look_up(subject, definition, normalize) {
        Ok(found) if id.is_none_or(|id| id == found.id) => Ok(()),
        Err(error) if error.status() != Some(404) => Err(error.into()),
        _ => {
            Err(CliError::Failed(format!("subject {subject} is in {mode} mode, so {consequence}")))
        }
    }
}

fn check(
    registry: &Registry<'_>,
    (subject, definition): (&str, &Definition),
    version: Option<i32>,
    normalize: bool,
    json: bool,
) -> Result<(), CliError> {
    let Verdict { reasons, warnings, .. } = match find(registry, subject, version, false) {
        Ok(_) => registry.check(subject, version, definition, normalize)?,
        Err(CliError::NotFound(notice)) if version.is_none() => {
            errln!("kelda: checking only that the schema is valid: {notice}");
            let schema = registry.parse(definition, Some(subject))?;
            // The registry's config decides what is valid, but not every registry checks a first version.
            match registry.check(subject, None, definition, normalize) {
                Err(error) if matches!(error.status(), Some(404 | 405)) => {
                    let lenient = schema.validate_leniently().err();
                    let strict = schema.validate().err().filter(|_| lenient.is_none());
                    let mut verdict = Verdict::default();
                    verdict.reasons.extend(lenient.map(|it| it.to_string()));
                    verdict.warnings.extend(strict.map(|it| it.to_string()));
                    verdict
                }
                verdict => verdict?,
            }
        }
        Err(error) => return Err(error),
    };
    let is_compatible = reasons.is_empty();
    for warning in &warnings {
        errln!("warning: a reader may fail: {}", escape::line(warning));
    }
    if json {
        say!(
            "{}",
            json!({"subject": subject, "compatible": is_compatible, "reasons": reasons, "warnings": warnings})
        );
    } else {
        say!("{} with {subject}", if is_compatible { "compatible" } else { "incompatible" });
        reasons.iter().for_each(|reason| say!("  {reason}"));
    }
    if is_compatible { Ok(()) } else { Err(CliError::Said) }
}

impl Delete {
    fn run(&self, registry: &Registry<'_>, json: bool) -> Result<(), CliError> {
        let (Self { subject, version, permanent, .. }, consent) = (self, self.mode.consent());
        let mut versions = Vec::new();
        let acts = consent.obtain(|| {
            versions = self.planned(registry)?;
            match versions.is_empty() {
                true => Ok(Preview::new(subject)),
                false => schema_deletion(registry, subject, *version, *permanent),
            }
        })?;
        if acts {
            // A script gets no preview. The deletion itself reports what is wrong.
            let planned =
                if consent == Consent::Given { self.planned(registry) } else { Ok(versions) };
            versions = registry.delete(subject, *version, *permanent).or_else(|error| {
                self.refused(error.code(), || explain(registry, subject, error))
            })?;
            let planned = planned.map_err(|error| {
                let count = counted(versions.len(), "version");
                CliError::Incomplete(format!("deleted {count}, but others may remain: {error}"))
            })?;
            self.check_gone(registry, planned.iter().rfind(|it| !versions.contains(it)))?;
        }
        if json {
            say!("{}", json!({"subject": subject, "versions": versions, "permanent": permanent}));
        } else {
            let verb = match permanent {
                true => consent.verb("permanently deleted", "would permanently delete"),
                false => consent.verb("soft-deleted", "would soft-delete"),
            };
            say!("{verb} {} of {subject}", counted(versions.len(), "version"));
        }
        Ok(())
    }

    /// Apicurio soft-deletes only the first 500 versions of a subject, and reports success.
    fn check_gone(&self, registry: &Registry<'_>, version: Option<&i32>) -> Result<(), CliError> {
        let Some(&version) = version else { return Ok(()) };
        match registry.version(&self.subject, Some(version), self.permanent) {
            Ok(found) if found.subject == self.subject => Err(CliError::Failed(format!(
                "the registry has not deleted version {version}: repeat the command"
            ))),
            Err(error) if error.status() != Some(404) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// The versions that the registry would delete, or the error that it would return.
    fn planned(&self, registry: &Registry<'_>) -> Result<Vec<i32>, CliError> {
        let subject = &self.subject;
        let mut all = match registry.versions(subject, true) {
            Ok(all) => all,
            Err(error) => return self.refused(error.code(), || explain(registry, subject, error)),
        };
        let mut live = match registry.versions(subject, false) {
            Err(error) if error.status() == Some(404) => Vec::new(),
            live => live?,
        };
        for versions in [&mut all, &mut live] {
            versions.retain(|it| self.version.is_none_or(|wanted| *it == wanted));
        }
        let code = match (self.permanent, live.is_empty()) {
            _ if all.is_empty() => VERSION_NOT_FOUND,
            (true, true) => return Ok(all),
            (false, false) => return Ok(live),
            (true, false) => SUBJECT_NOT_SOFT_DELETED,
            (false, true) => SUBJECT_SOFT_DELETED,
        };
        self.refused(Some(code), || {
            CliError::NotFound(format!("subject {subject} has no such version"))
        })
    }

    fn refused(
        &self,
        code: Option<i64>,
        other: impl FnOnce() -> CliError,
    ) -> Result<Vec<i32>, CliError> {
        match code {
            Some(
                SUBJECT_NOT_FOUND | VERSION_NOT_FOUND | SUBJECT_SOFT_DELETED | VERSION_SOFT_DELETED,
            ) if self.if_exists => Ok(Vec::new()),
            Some(SUBJECT_SOFT_DELETED | VERSION_SOFT_DELETED) => Err(CliError::NotFound(
                "the schema is already soft-deleted; --permanent erases it".to_owned(),
            )),
            Some(SUBJECT_NOT_SOFT_DELETED | VERSION_NOT_SOFT_DELETED) => Err(CliError::Failed(
                "the schema is still live; delete it without --permanent first".to_owned(),
            )),
            _ => Err(other()),
        }
    }
}
