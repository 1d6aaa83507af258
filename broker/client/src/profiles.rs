//! Named connection profiles: one private file of client properties for each cluster.
//!
//! A profile fixes the cluster. A command that also names other brokers fails instead of choosing.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Once;

use crate::client::bootstrap_servers;
use crate::connect::missing;
use crate::error::CliError;
use crate::escape;
use crate::properties::{self, Properties};

/// The variable that selects a profile.
pub const VARIABLE: &str = "KELDA_CLIENT_PROFILE";
/// In loaded properties, the name of the profile that they come from.
pub(crate) const SELECTED: &str = "kelda.profile";
const SUFFIX: &str = ".properties";
/// A symbolic link to the default profile.
const DEFAULT_LINK: &str = "default";

/// The profile that loaded properties come from.
pub fn selected(properties: &Properties) -> Option<&str> {
    properties.get(SELECTED).map(String::as_str)
}

fn directory() -> Result<PathBuf, CliError> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let unset = || CliError::Failed("profiles need HOME or XDG_CONFIG_HOME".to_owned());
    Ok(base.ok_or_else(unset)?.join("kelda/profiles"))
}

fn is_name(name: &str) -> bool {
    name.starts_with(char::is_alphanumeric)
        && name.chars().all(|it| it.is_alphanumeric() || "._-".contains(it))
}

fn path(name: &str) -> Result<PathBuf, CliError> {
    if !is_name(name) {
        let rule = "start with a letter or digit, and have only those and . _ -";
        return Err(CliError::Usage(format!("the profile name {name:?} must {rule}")));
    }
    Ok(directory()?.join(format!("{name}{SUFFIX}")))
}

fn failed(path: &Path, error: &io::Error) -> CliError {
    CliError::Failed(format!("{}: {error}", path.display()))
}

fn inaccessible(name: &str, path: &Path, error: &io::Error) -> CliError {
    if error.kind() != ErrorKind::NotFound {
        return failed(path, error);
    }
    missing("profile", name, names().unwrap_or_default().iter().map(String::as_str))
}

/// The names of all profiles.
pub fn names() -> Result<BTreeSet<String>, CliError> {
    let directory = directory()?;
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries.map_err(|error| failed(&directory, &error))?,
    };
    let name = |it: fs::DirEntry| Some(it.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned());
    Ok(entries.flatten().filter_map(name).filter(|name| is_name(name)).collect())
}

/// The properties of a profile as they are stored. Warns once if other users can access the file.
pub fn read(name: &str) -> Result<Properties, CliError> {
    static WARNED: Once = Once::new();
    let path = path(name)?;
    let metadata = fs::metadata(&path).map_err(|error| inaccessible(name, &path, &error))?;
    if metadata.mode() & 0o077 != 0 {
        WARNED.call_once(|| {
            errln!("kelda: other users can access {}; set its mode to 600", path.display());
        });
    }
    properties::read(&path)
}

/// Replaces a profile atomically with a file of mode 600, and returns its path.
pub fn write(name: &str, properties: &Properties) -> Result<PathBuf, CliError> {
    let (directory, path) = (directory()?, path(name)?);
    check_complete(name, properties)?;
    let line = |(name, value): (&String, &String)| {
        format!("{}={}\n", escaped(name, b" =:#!"), escaped(value, b""))
    };
    let temporary = directory.join(format!(".{name}.{}", std::process::id()));
    let replace = || {
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(properties.iter().map(line).collect::<String>().as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    };
    replace().map_err(|error| {
        drop(fs::remove_file(&temporary));
        failed(&path, &error)
    })?;
    Ok(path)
}

/// Text for a properties file in ASCII, so that Java's tools can read a profile too.
fn escaped(text: &str, reserved: &[u8]) -> String {
    let escape = |(index, unit): (usize, u16)| match u8::try_from(unit) {
        Ok(b'\\') => r"\\".to_owned(),
        Ok(b' ') if index == 0 => r"\ ".to_owned(),
        Ok(byte @ b' '..=b'~') if !reserved.contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    text.encode_utf16().enumerate().map(escape).collect()
}

/// Deletes a profile.
pub fn delete(name: &str) -> Result<(), CliError> {
    let path = path(name)?;
    fs::remove_file(&path).map_err(|error| inaccessible(name, &path, &error))?;
    if default()?.as_deref() == Some(name) { set_default(None) } else { Ok(()) }
}

/// The profile for commands that select no cluster.
pub fn default() -> Result<Option<String>, CliError> {
    let Ok(link) = directory().map(|it| it.join(DEFAULT_LINK)) else { return Ok(None) };
    let target = match fs::read_link(&link) {
        // A service's account may have a home directory that it cannot enter.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
            ) =>
        {
            return Ok(None);
        }
        target => target.map_err(|error| failed(&link, &error))?,
    };
    let name = target.to_str().and_then(|it| it.strip_suffix(SUFFIX)).filter(|it| is_name(it));
    let invalid = || failed(&link, &io::Error::other("not a link to a profile"));
    Ok(Some(name.ok_or_else(invalid)?.to_owned()))
}

/// Chooses the default profile, or none.
pub fn set_default(name: Option<&str>) -> Result<(), CliError> {
    let directory = directory()?;
    let link = directory.join(DEFAULT_LINK);
    let result = match name {
        Some(name) => {
            check_complete(name, &read(name)?)?;
            let temporary = directory.join(format!(".{DEFAULT_LINK}.{}", std::process::id()));
            symlink(format!("{name}{SUFFIX}"), &temporary)
                .and_then(|()| fs::rename(&temporary, &link))
        }
        None => fs::remove_file(&link)
            .or_else(|it| (it.kind() == ErrorKind::NotFound).then_some(()).ok_or(it)),
    };
    result.map_err(|error| failed(&link, &error))
}

/// Without brokers of its own, a profile would lead to `localhost`.
pub fn check_complete(name: &str, profile: &Properties) -> Result<(), CliError> {
    let first = profile.get("bootstrap.servers").and_then(|it| bootstrap_servers(it).next());
    first.map(drop).ok_or_else(|| {
        CliError::Usage(format!(
            "profile {name} needs bootstrap servers: `kelda profile set {name} -b HOST:PORT`"
        ))
    })
}

/// Fails if `properties` come from a profile that does not list all of `servers`.
pub(crate) fn check_servers(properties: &Properties, servers: &str) -> Result<(), CliError> {
    let Some(name) = selected(properties) else { return Ok(()) };
    let lists = ["bootstrap.servers", "bootstrap.controllers"].map(|key| properties.get(key));
    let own: Vec<_> = lists.into_iter().flatten().flat_map(|it| bootstrap_servers(it)).collect();
    let Some(other) = bootstrap_servers(servers).find(|it| !own.contains(it)) else {
        return Ok(());
    };
    if !lists
        .into_iter()
        .flatten()
        .map(String::as_str)
        .chain([servers])
        .all(properties::is_server_list)
    {
        return Err(CliError::Usage(format!(
            "profile {name}: the servers must be a list of HOST:PORT"
        )));
    }
    Err(CliError::Usage(
        escape::line(&format!(
            "profile {name} (from --profile or {VARIABLE}) is for {}, but an option or \
         KAFKA_BOOTSTRAP_SERVERS names {other}; remove one of them",
            own.join(",")
        ))
        .into_owned(),
    ))
}

/// Fails if a profile has `property`, and an option or variable names another URL, which would
/// receive the profile's credentials.
pub fn check_url(
    properties: &Properties,
    property: &str,
    given: Option<&str>,
) -> Result<(), CliError> {
    let urls = |list: &str| -> BTreeSet<String> {
        list.split(',').map(|url| url.trim().trim_end_matches('/').to_owned()).collect()
    };
    match (selected(properties), properties.get(property), given) {
        (Some(name), Some(own), Some(given)) if !urls(given).is_subset(&urls(own)) => {
            Err(CliError::Usage(format!(
                "an option or variable contradicts {property} of profile {name}; remove it, or \
                 send the profile's credentials there with -X {property}=URL"
            )))
        }
        _ => Ok(()),
    }
}
