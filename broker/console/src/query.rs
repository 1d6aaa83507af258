//! The path and parameters of a request, and links that change some of the parameters.

use form_urlencoded::Serializer;

/// The parameter that names the action which led to a page.
pub(crate) const DONE: &str = "done";
/// The parameter that says that the action's form was sent more than once.
pub(crate) const AGAIN: &str = "again";
/// The parameter that says that the action found nothing to change.
pub(crate) const UNCHANGED: &str = "unchanged";
/// Further parameters of a request are ignored.
const PAIRS_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) path: String,
    pairs: Vec<(String, String)>,
}

impl Query {
    /// `encoded` is a query string or the body of a form.
    pub(crate) fn new(path: &str, encoded: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(encoded).into_owned().take(PAIRS_MAX).collect();
        Self { path: path.to_owned(), pairs }
    }

    /// A parameter's value, which is empty if the parameter is absent.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.pairs.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.pairs().any(|(key, _)| key == name)
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// A copy with only these parameters.
    pub(crate) fn only(&self, names: &[&str]) -> Self {
        let pairs = self.pairs.iter().filter(|(name, _)| names.contains(&name.as_str()));
        Self { path: self.path.clone(), pairs: pairs.cloned().collect() }
    }

    /// A copy in which an absent parameter has this value.
    pub(crate) fn or(&self, name: &str, value: &str) -> Self {
        let mut copy = self.clone();
        copy.pairs.push((name.to_owned(), value.to_owned()));
        copy
    }

    /// Whether any of the texts contains the parameter `q`, ignoring ASCII case.
    pub(crate) fn matches(&self, texts: &[&str]) -> bool {
        let wanted = self.get("q").trim().to_ascii_lowercase();
        wanted.is_empty() || texts.iter().any(|text| text.to_ascii_lowercase().contains(&wanted))
    }

    /// A link to this page with other values of some parameters. An empty value removes one.
    pub(crate) fn with(&self, changes: &[(&str, &str)]) -> String {
        let pairs = self.pairs().filter(|(name, _)| ![DONE, AGAIN, UNCHANGED].contains(name));
        let kept = pairs.filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        link(&self.path, &kept.chain(changes.iter().copied()).collect::<Vec<_>>())
    }
}

/// A link with the parameters that have a value.
pub(crate) fn link(path: &str, pairs: &[(&str, &str)]) -> String {
    let pairs = pairs.iter().filter(|(_, value)| !value.is_empty());
    match Serializer::new(String::new()).extend_pairs(pairs).finish() {
        encoded if encoded.is_empty() => path.to_owned(),
        encoded => format!("{path}?{encoded}"),
    }
}
