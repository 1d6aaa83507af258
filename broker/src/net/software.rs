//! What programs clients say they are (KIP-511).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Programs that a core remembers at a time.
const PROGRAMS_MAX: usize = 100;
/// Bytes of a name, or of a version.
const NAME_BYTES_MAX: usize = 100;

/// A program by its own account.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Software {
    /// Such as `apache-kafka-java`.
    pub name: Box<str>,
    /// Such as `4.4.0`.
    pub version: Box<str>,
}

/// The programs of a core's clients, each kept once. They choose their names, so there are bounds.
#[derive(Debug, Default)]
pub(crate) struct Programs(RefCell<BTreeSet<Arc<Software>>>);

impl Programs {
    /// The program of this name; `None` for one that is too long, or one too many.
    #[must_use]
    pub(crate) fn named(&self, name: &str, version: &str) -> Option<Arc<Software>> {
        if name.len().max(version.len()) > NAME_BYTES_MAX {
            return None;
        }
        let software = Software { name: name.into(), version: version.into() };
        let mut programs = self.0.borrow_mut();
        if let Some(known) = programs.get(&software) {
            return Some(Arc::clone(known));
        }
        if programs.len() >= PROGRAMS_MAX {
            programs.retain(|program| Arc::strong_count(program) > 1);
        }
        if programs.len() >= PROGRAMS_MAX {
            return None;
        }
        let software = Arc::new(software);
        programs.insert(Arc::clone(&software));
        Some(software)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_kept_once_and_make_room_when_their_clients_have_gone() {
        let programs = Programs::default();
        let named = |at: usize| programs.named("client", &at.to_string());
        let mut used: Vec<_> = (0..PROGRAMS_MAX).filter_map(named).collect();
        assert_eq!(used.len(), PROGRAMS_MAX);
        assert!(Arc::ptr_eq(&used[7], &named(7).expect("known")));
        assert_eq!(named(PROGRAMS_MAX), None, "one too many");
        used.pop();
        assert!(named(PROGRAMS_MAX).is_some());
        assert_eq!(programs.named(&"x".repeat(101), "1"), None);
    }
}
