//! A connection's cache of the topics that it may read or write.

use std::cell::RefCell;
use std::collections::HashSet;

use controller::acl::AclOperation;
use protocol_compat::ids::TopicId;

/// Fills a hash table of 2,048 slots, or 36 KiB.
const GRANTS_MAX: usize = 1_792;
/// A full cache is emptied after this many misses, because its topics may be out of use. Emptying
/// it at the first miss would give a client of more topics no hits at all.
const MISSES_MAX: usize = 16 * GRANTS_MAX;

/// The operations that one version of the ACLs allowed. It allocates nothing until it is used.
#[derive(Debug, Default)]
pub(crate) struct Grants(RefCell<Cache>);

#[derive(Debug, Default)]
struct Cache {
    acl_version: [u64; 2],
    /// The controller chooses topic ids, so a client cannot cause collisions.
    allowed: HashSet<(TopicId, i8), foldhash::fast::FixedState>,
    misses: usize,
}

impl Grants {
    pub(crate) fn contains(
        &self,
        acl_version: [u64; 2],
        operation: AclOperation,
        id: TopicId,
    ) -> bool {
        let cache = self.0.borrow();
        cache.acl_version == acl_version && cache.allowed.contains(&(id, operation.code()))
    }

    pub(crate) fn insert(&self, acl_version: [u64; 2], operation: AclOperation, id: TopicId) {
        let mut cache = self.0.borrow_mut();
        if cache.acl_version != acl_version || cache.misses >= MISSES_MAX {
            *cache = Cache { acl_version, ..Cache::default() };
        }
        if cache.allowed.len() < GRANTS_MAX {
            cache.allowed.insert((id, operation.code()));
        } else {
            cache.misses += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use controller::acl::AclOperation::{Read, Write};
    use protocol_compat::ids::Uuid;

    use super::*;

    fn id(number: usize) -> TopicId {
        TopicId(Uuid::from_u128(number as u128))
    }

    #[test]
    fn a_grant_is_for_one_operation_topic_and_acl_version() {
        let grants = Grants::default();
        grants.insert([7, 1], Read, id(1));
        assert!(grants.contains([7, 1], Read, id(1)));
        assert!(!grants.contains([7, 1], Write, id(1)));
        assert!(!grants.contains([7, 1], Read, id(2)));
        assert!(!grants.contains([8, 1], Read, id(1)));
        grants.insert([8, 1], Read, id(2));
        assert!(!grants.contains([8, 1], Read, id(1)));
    }

    #[test]
    fn a_full_cache_keeps_its_grants_for_a_while() {
        let grants = Grants::default();
        (0..GRANTS_MAX + MISSES_MAX).for_each(|number| grants.insert([1, 1], Read, id(number)));
        assert_eq!(grants.0.borrow().allowed.capacity(), GRANTS_MAX);
        assert!(
            grants.contains([1, 1], Read, id(0)) && !grants.contains([1, 1], Read, id(GRANTS_MAX))
        );
        grants.insert([1, 1], Read, id(GRANTS_MAX));
        assert!(
            !grants.contains([1, 1], Read, id(0)) && grants.contains([1, 1], Read, id(GRANTS_MAX))
        );
    }
}
