//! What a probe tells an operator about a bucket.

/// A policy of a bucket that affects Kelda.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remark {
    /// The policy and its effect.
    pub text: String,
    /// What the operator should change; `None` if nothing.
    pub fix: Option<String>,
}

impl Remark {
    pub(crate) fn note(text: impl Into<String>) -> Self {
        Self { text: text.into(), fix: None }
    }

    pub(crate) fn warning(text: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { text: text.into(), fix: Some(fix.into()) }
    }
}
