//! Checks that the sandbox of the systemd unit lets the node write to its directories. This command
//! runs outside that sandbox, so its own writes prove nothing.

use std::path::{Path, PathBuf};
use std::process::Command;

use kelda_config::BrokerConfig;

use super::{Check, Finding, host};

const SANDBOX: Check = Check("sandbox");
const UNIT: &str = "kelda.service";
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
/// The settings that make systemd create a writable directory, and where it does so.
const MANAGED: [(&str, &str); 4] = [
    ("StateDirectory", "/var/lib"),
    ("LogsDirectory", "/var/log"),
    ("CacheDirectory", "/var/cache"),
    ("RuntimeDirectory", "/run"),
];

/// Finds nothing unless systemd runs, and its unit starts a node with `file`.
pub(super) fn check(file: &Path, config: &BrokerConfig) -> Vec<Finding> {
    let file = resolved(file);
    let starts_node =
        |unit: &Unit| unit.words("ExecStart").iter().any(|it| resolved(it.as_ref()) == file);
    let Some(unit) = Unit::load().filter(starts_node) else { return Vec::new() };
    let mut paths = host::directories(config);
    let files = ["kelda.audit.log.file", "kelda.addresses.file"].map(|it| config.settings.text(it));
    paths.extend(files.iter().filter_map(|it| Some(Path::new(it).parent()?.to_owned())));
    // The unit's working directory is `/`.
    let paths = paths.iter().map(|path| resolved(&Path::new("/").join(path)));
    let mut findings = Vec::from_iter(paths.filter_map(|path| unit.judge(&path, resolved)));
    findings.extend(unit.required_paths(Path::exists));
    SANDBOX.or_ok(findings, format!("{UNIT} may write to the node's directories"))
}

/// The path without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let resolve = |it: &Path| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// The output of `systemctl show`.
struct Unit(String);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    ReadOnly,
    Writable,
    Hidden,
}

/// What one setting of the unit does to a tree of files.
struct Rule {
    root: PathBuf,
    access: Access,
    setting: &'static str,
}

impl Unit {
    fn load() -> Option<Self> {
        Path::new("/run/systemd/system").metadata().ok()?;
        let output = Command::new("systemctl").args(["show", UNIT]).output().ok()?;
        Some(Self(String::from_utf8_lossy(&output.stdout).into_owned()))
    }

    /// The words of a property. systemd puts a word with special characters in double quotes.
    fn words(&self, name: &str) -> Vec<String> {
        let mut words = Vec::new();
        for value in self.0.lines().filter_map(|it| it.strip_prefix(name)?.strip_prefix('=')) {
            let (mut chars, mut word, mut is_quoted) = (value.chars(), String::new(), false);
            while let Some(next) = chars.next() {
                match next {
                    '"' => is_quoted = !is_quoted,
                    '\\' if is_quoted => word.extend(chars.next()),
                    ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
                    _ => word.push(next),
                }
            }
            words.push(word);
        }
        words.retain(|word| !word.is_empty());
        words
    }

    fn rules(&self) -> Vec<Rule> {
        let mut rules = Vec::new();
        let mut add = |setting, access, root: &str| {
            rules.push(Rule { root: root.trim_start_matches(['-', '+']).into(), access, setting });
        };
        let system: &[&str] = match self.words("ProtectSystem").concat().as_str() {
            "strict" => &["/"],
            "full" => &["/usr", "/boot", "/efi", "/etc"],
            "yes" => &["/usr", "/boot", "/efi"],
            _ => &[],
        };
        system.iter().for_each(|root| add("ProtectSystem", Access::ReadOnly, root));
        let home = match self.words("ProtectHome").concat().as_str() {
            "yes" => Access::Hidden,
            "read-only" | "tmpfs" => Access::ReadOnly,
            _ => Access::Writable,
        };
        HOMES.iter().for_each(|root| add("ProtectHome", home, root));
        // `ProtectSystem` leaves this tree alone.
        add("PrivateDevices", Access::Writable, "/dev");
        for (setting, access) in [
            ("ReadOnlyPaths", Access::ReadOnly),
            ("InaccessiblePaths", Access::Hidden),
            ("ReadWritePaths", Access::Writable),
        ] {
            self.words(setting).iter().for_each(|root| add(setting, access, root));
        }
        for bind in self.words("BindPaths") {
            add("BindPaths", Access::Writable, bind.split(':').nth(1).unwrap_or(&bind));
        }
        for (setting, parent) in MANAGED {
            for name in self.words(setting) {
                add(setting, Access::Writable, &format!("{parent}/{name}"));
            }
        }
        rules
    }

    /// The innermost rule decides, but nothing can be seen inside a hidden tree.
    fn judge(&self, path: &Path, resolve: impl Fn(&Path) -> PathBuf) -> Option<Finding> {
        let rules = self.rules().into_iter().map(|it| Rule { root: resolve(&it.root), ..it });
        let rank = |it: &Rule| (it.access == Access::Hidden, it.root.iter().count(), it.access);
        let Rule { access, setting, .. } =
            rules.filter(|it| path.starts_with(&it.root)).max_by_key(rank)?;
        let path = path.display();
        let (effect, fix) = match (access, setting) {
            (Access::Writable, _) => return None,
            (_, "ProtectHome") => ("protects", "set ProtectHome=no".to_owned()),
            (Access::Hidden, _) => ("hides", format!("remove it from {setting}")),
            (Access::ReadOnly, _) => ("write-protects", format!("add ReadWritePaths=-{path}")),
        };
        Some(SANDBOX.fail(
            format!("{setting} of {UNIT} {effect} {path}"),
            format!("run `systemctl edit kelda`, and {fix} under [Service]"),
        ))
    }

    /// The paths without which systemd refuses to start the node, which could serve its other disks.
    fn required_paths(&self, exists: impl Fn(&Path) -> bool) -> Vec<Finding> {
        let required = self.words("ReadWritePaths").into_iter().filter(|it| !it.starts_with('-'));
        let judge = |path: String| {
            let fix = format!("run `systemctl edit kelda`, and write -{path} in ReadWritePaths");
            if exists(path.trim_start_matches('+').as_ref()) {
                SANDBOX.warn(format!("{UNIT} will not start if {path} goes missing"), fix)
            } else {
                SANDBOX.fail(format!("{UNIT} does not start, because {path} is missing"), fix)
            }
        };
        required.map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn the_innermost_rule_decides_unless_a_tree_is_hidden() {
        let strict = "ProtectSystem=strict\nProtectHome=yes\nStateDirectory=kelda\n\
                      ReadWritePaths=-/mnt/a \"/mnt/b c\" /run/user/1\nReadOnlyPaths=/mnt/a/old";
        for (unit, path, cause) in [
            (strict, "/var/lib/kelda/a", None),
            (strict, "/mnt/a/data", None),
            (strict, "/mnt/b c", None),
            (strict, "/mnt/ab", Some("ProtectSystem")),
            (strict, "/mnt/a/old", Some("ReadOnlyPaths")),
            (strict, "/run/user/1", Some("ProtectHome")),
            ("ProtectSystem=full", "/mnt/a", None),
            ("ProtectSystem=full", "/usr/local/data", Some("ProtectSystem")),
            ("ProtectSystem=strict\nBindPaths=/a:/b:rbind", "/b", None),
            ("", "/usr/local/data", None),
        ] {
            let finding = Unit(unit.to_owned()).judge(path.as_ref(), Path::to_owned);
            assert_eq!(finding.as_ref().and_then(|it| it.text.split(' ').next()), cause, "{path}");
        }
    }

    #[test]
    fn a_writable_path_that_is_not_optional_is_reported() {
        let unit = Unit("ReadWritePaths=-/a /b /c".to_owned());
        let findings = unit.required_paths(|path| path == Path::new("/b"));
        assert_eq!(Vec::from_iter(findings.iter().map(|it| it.level)), [Level::Warn, Level::Fail]);
    }
}
