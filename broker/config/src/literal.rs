//! Finds shell syntax in values. Kelda and Kafka take it literally, which is rarely intended.

use crate::definition::Definition;
use crate::valid::{self, ConfigType};

/// Why a value probably does not mean what its author expects. Never quotes the value.
pub(crate) fn warning(setting: &Definition, value: &str) -> Option<&'static str> {
    if setting.without_effect.is_some() || setting.kind == ConfigType::Password {
        return None;
    }
    let value = value.trim();
    let is_quoted = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    let mut paths = valid::items(value).filter(|_| is_path(setting.name));
    if value.starts_with('#') || value.contains(" #") || value.contains("\t#") {
        Some("'#' and the text after it are part of the value: move the comment to its own line")
    } else if is_quoted('"') || is_quoted('\'') {
        Some("the quotes are part of the value: remove them")
    } else {
        paths.find_map(|path| match path.as_bytes() {
            [b'~', ..] => Some("'~' is not expanded to a home directory: write the full path"),
            // A colon marks a reference to a config provider.
            [b'$', ..] if !path.contains(':') => {
                Some("variables are not expanded: write the full path, or use a config provider")
            }
            _ => None,
        })
    }
}

fn is_path(name: &str) -> bool {
    [".dir", ".dirs", ".location", ".file"].iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use crate::Settings;

    fn warnings(line: &str) -> Vec<String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("server.properties");
        std::fs::write(&path, line).expect("written");
        let settings = Settings::load(Some(&path), [], &[]).expect("valid");
        let (name, value) = line.split_once('=').expect("NAME=VALUE");
        assert_eq!(settings.get(name), Some(value), "the value stays literal");
        settings.warnings().to_vec()
    }

    #[test]
    fn shell_syntax_causes_a_warning() {
        for (line, part) in [
            ("log.dirs=data # fast disk", ":1: log.dirs: '#' and the text"),
            ("broker.rack=a\t#first", ":1: broker.rack: '#' and the text"),
            ("log.dirs=~/data", "'~' is not expanded"),
            ("log.dirs=/a, ~kelda/b", "'~' is not expanded"),
            ("listener.name.x.ssl.keystore.location=~/k.p12", "'~' is not expanded"),
            ("metadata.log.dir=$HOME/data", "variables are not expanded"),
            ("log.dir=\"/data\"", "quotes"),
        ] {
            let found = warnings(line);
            assert!(matches!(&found[..], [one] if one.contains(part)), "{line}: {found:?}");
        }
    }

    #[test]
    fn ordinary_values_and_passwords_cause_none() {
        for line in ["log.dirs=/disk#1/~data", "broker.rack=~a", "ssl.key.password=a #b"] {
            assert_eq!(warnings(line), [""; 0], "{line}");
        }
    }
}
