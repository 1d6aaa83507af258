//! The Protobuf texts that earlier releases have printed wrongly.
//!
//! Their records, ids and GUIDs never change. Responses show a repaired text, and the schema that
//! was submitted then still finds its version.

use crate::content::Content;

impl Content {
    /// Scans the text once, when it is first needed.
    fn repaired(&self) -> Option<&str> {
        self.repair.get_or_init(|| self.format.repaired(&self.text).map(Into::into)).as_deref()
    }

    pub(crate) fn is_misprinted(&self) -> bool {
        self.repaired().is_some()
    }

    /// The text for responses.
    pub(crate) fn served_text(&self) -> &str {
        self.repaired().unwrap_or(&self.text)
    }

    /// The same schema with the text that earlier releases gave it.
    pub(crate) fn with_former_text(&self, text: &str) -> Self {
        Self::new(self.format, text.into(), self.references.clone(), self.contract.clone())
    }
}
