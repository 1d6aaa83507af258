//! The path and parameters of a request, and links that change some of the parameters.

use form_urlencoded::Serializer;

#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) path: String,
    pairs: Vec<(String, String)>,
}

impl Query {
    /// `encoded` is a query string or the body of a form.
    pub(crate) fn new(path: &str, encoded: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(encoded).into_owned().collect();
        Self { path: path.to_owned(), pairs }
    }

    /// A parameter's value, which is empty if the parameter is absent.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.pairs.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Whether any of the texts contains the parameter `q`, ignoring ASCII case.
    pub(crate) fn matches(&self, texts: &[&str]) -> bool {
        let wanted = self.get("q").trim().to_ascii_lowercase();
        wanted.is_empty() || texts.iter().any(|text| text.to_ascii_lowercase().contains(&wanted))
    }

    /// A link to this page with other values of some parameters. An empty value removes one.
    pub(crate) fn with(&self, changes: &[(&str, &str)]) -> String {
        let pairs = self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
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
