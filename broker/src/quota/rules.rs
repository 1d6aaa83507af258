//! Which of a cluster's quotas binds a client, and with whom it shares it.

use std::sync::Arc;

use controller::image::security::QuotaEntity;

/// Who has an allowance together: all connections of a user, of a client id, or of both.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Sharers {
    /// The user; `None` is anyone.
    pub user: Option<Arc<str>>,
    /// The client id; `None` is any.
    pub client: Option<Arc<str>>,
}

/// How an entity names the user or the client id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Named,
    Default,
    Absent,
}
use Part::{Absent, Default, Named};

/// Users and client ids of the entities that may bind a client: the first that has the quota does.
const ORDER: [(Part, Part); 8] = [
    (Named, Named),
    (Named, Default),
    (Named, Absent),
    (Default, Named),
    (Default, Default),
    (Default, Absent),
    (Absent, Named),
    (Absent, Default),
];

/// The quota of a client and who shares it, where `quota_of` knows those of entities.
#[must_use]
pub(crate) fn find(
    quota_of: impl Fn(&QuotaEntity) -> Option<f64>,
    user: &str,
    client: &str,
) -> Option<(Sharers, f64)> {
    ORDER.iter().find_map(|&(of_user, of_client)| {
        let mut entity = QuotaEntity::new();
        for (kind, part, name) in [("user", of_user, user), ("client-id", of_client, client)] {
            if part != Absent {
                entity.insert(kind.to_owned(), (part == Named).then(|| name.to_owned()));
            }
        }
        let limit = quota_of(&entity)?;
        // Of a default each has one of its own.
        let sharers = Sharers {
            user: (of_user != Absent).then(|| user.into()),
            client: (of_client != Absent).then(|| client.into()),
        };
        Some((sharers, limit))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn quotas(entities: &[(&str, &str, f64)]) -> BTreeMap<QuotaEntity, f64> {
        let name = |name: &str| (name != "*").then(|| name.to_owned());
        let entities = entities.iter().map(|&(user, client, limit)| {
            let parts = [("user", user), ("client-id", client)].into_iter();
            let named = parts.filter(|(_, part)| !part.is_empty());
            (named.map(|(kind, part)| (kind.to_owned(), name(part))).collect(), limit)
        });
        entities.collect()
    }

    /// As Kafka documents it; taken away one by one, the next binds.
    #[test]
    fn the_closest_entity_binds() {
        let mut entities = vec![
            ("u", "c", 1.0),
            ("u", "*", 2.0),
            ("u", "", 3.0),
            ("*", "c", 4.0),
            ("*", "*", 5.0),
            ("*", "", 6.0),
            ("", "c", 7.0),
            ("", "*", 8.0),
        ];
        let shared = [
            (true, true),
            (true, true),
            (true, false),
            (true, true),
            (true, true),
            (true, false),
            (false, true),
            (false, true),
        ];
        for (by_user, by_client) in shared {
            let wanted = Sharers {
                user: by_user.then(|| "u".into()),
                client: by_client.then(|| "c".into()),
            };
            let quotas = quotas(&entities);
            let found = find(|entity| quotas.get(entity).copied(), "u", "c");
            assert_eq!(found, Some((wanted, entities[0].2)));
            entities.remove(0);
        }
        assert_eq!(find(|_| None, "u", "c"), None);
    }
}
