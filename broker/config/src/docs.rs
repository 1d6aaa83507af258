//! Descriptions of settings, for DescribeConfigs and `docs/config.md`.

use std::borrow::Cow;

use super::definition;

const TEXTS: &str = include_str!("data/docs.tsv");

/// The description of a broker, topic, group or client metrics config.
#[must_use]
pub fn of(name: &str) -> Cow<'static, str> {
    let broker = definition::find_prefixed(name);
    let name = broker.map_or(name, |known| known.name);
    let resource = definition::topic().iter().chain(definition::group()).find(|it| it.name == name);
    if let Some(reason) =
        broker.and_then(|it| it.without_effect).or_else(|| resource?.without_effect)
    {
        return format!("No effect. {reason}").into();
    }
    let text = written(name).map(Cow::Borrowed).or_else(|| derived(name).map(Cow::Owned));
    text.unwrap_or(Cow::Borrowed(UNDOCUMENTED))
}

pub(crate) const UNDOCUMENTED: &str = "An internal or unknown setting.";

fn written(name: &str) -> Option<&'static str> {
    TEXTS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('\t'))
}

/// Describes a broker setting that is the default or a bound of a topic or group config.
fn derived(name: &str) -> Option<String> {
    for topic in definition::topic() {
        if let Some(rank) = topic.synonyms.iter().position(|synonym| synonym.name == name) {
            let stronger = topic.synonyms[..rank].last();
            let unless =
                stronger.map(|it| format!(", unless `{}` is set", it.name)).unwrap_or_default();
            let (config, text) = (topic.name, written(topic.name)?);
            return Some(format!("{text} Default of the topic config `{config}`{unless}."));
        }
    }
    let config = name.strip_prefix("group.")?;
    if let Some(text) = written(config) {
        return Some(format!("{text} Default of the group config `{config}`."));
    }
    [(".min.", "minimum"), (".max.", "maximum")].into_iter().find_map(|(infix, bound)| {
        let config = config.replacen(infix, ".", 1);
        written(&config).map(|_| format!("The {bound} of the group config `{config}`."))
    })
}
