//! Access control entries, SCRAM credentials, delegation tokens and quotas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use imbl::OrdMap;
use protocol_compat::ids::Uuid;

use crate::acl::index::AclIndex;
use crate::acl::{
    AclFilter, AclOperation, Decision, PatternType, Permission, Requester, ResourceType,
};

/// One access control entry, fields as in `AccessControlEntryRecord`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AccessControlEntry {
    /// Wire number of the resource type.
    pub resource_type: i8,
    /// Resource name or prefix.
    pub resource_name: String,
    /// Wire number of the pattern type.
    pub pattern_type: i8,
    /// As in `User:alice`.
    pub principal: String,
    /// Host, range, or `*`.
    pub host: String,
    /// Wire number of the operation.
    pub operation: i8,
    /// Wire number of the permission type.
    pub permission_type: i8,
}

impl std::fmt::Display for AccessControlEntry {
    /// As in `ALLOW User:alice READ on TOPIC:PREFIXED:orders from *`. Control characters are escaped.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {} {} on {}:{}:{} from {}",
            Permission::from_code(self.permission_type),
            self.principal.escape_debug(),
            AclOperation::from_code(self.operation),
            ResourceType::from_code(self.resource_type),
            PatternType::from_code(self.pattern_type),
            self.resource_name.escape_debug(),
            self.host.escape_debug(),
        )
    }
}

/// All access control entries, by their ids, with an index for authorization.
#[derive(Clone, Default)]
pub struct AclImage {
    entries: OrdMap<Uuid, Arc<AccessControlEntry>>,
    index: AclIndex,
    version: u64,
}

impl AclImage {
    /// Entries in order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &AccessControlEntry)> {
        self.entries.iter().map(|(&id, entry)| (id, entry.as_ref()))
    }

    /// The entries that a filter selects, in order of their ids.
    pub fn matching<'a>(
        &'a self,
        filter: &AclFilter<'_>,
    ) -> impl Iterator<Item = (Uuid, &'a AccessControlEntry)> {
        let candidates = self.index.candidates(filter);
        let all = candidates.is_none().then(|| self.iter());
        let entries = candidates.into_iter().flatten().chain(all.into_iter().flatten());
        entries.filter(|(_, entry)| filter.matches(entry))
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether an equal entry exists.
    #[must_use]
    pub fn contains(&self, entry: &AccessControlEntry) -> bool {
        self.index.contains(entry)
    }

    /// A key for cached decisions. Within a process, images with the same version have the same
    /// entries, even if one was loaded from a snapshot.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Evaluates an operation on one resource. A DENY entry overrides every ALLOW entry. Of several
    /// deciding entries, the result names the one with the most specific pattern.
    #[must_use]
    pub fn decide(
        &self,
        requester: Requester<'_>,
        operation: AclOperation,
        resource_type: ResourceType,
        name: &str,
    ) -> Decision<'_> {
        self.index.decide(requester, operation, resource_type, name)
    }

    /// Evaluates whether the operation is allowed on at least one resource of a type, as Kafka's
    /// `authorizeByResourceType` does. The cost grows with the principal's number of entries.
    #[must_use]
    pub fn decide_by_resource_type(
        &self,
        requester: Requester<'_>,
        operation: AclOperation,
        resource_type: ResourceType,
        allow_if_no_acls: bool,
    ) -> Decision<'_> {
        self.index.decide_by_resource_type(requester, operation, resource_type, allow_if_no_acls)
    }

    pub(crate) fn insert(&mut self, id: Uuid, entry: AccessControlEntry) {
        self.remove(id);
        let entry = Arc::new(entry);
        self.index.insert(id, &entry);
        self.entries.insert(id, entry);
        self.version = next_version();
    }

    /// Returns whether the entry existed.
    pub(crate) fn remove(&mut self, id: Uuid) -> bool {
        let Some(entry) = self.entries.remove(&id) else { return false };
        self.index.remove(id, &entry);
        self.version = next_version();
        true
    }
}

/// A counter in the image would repeat after a snapshot load or an aborted metadata transaction.
fn next_version() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl PartialEq for AclImage {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl std::fmt::Debug for AclImage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AclImage").field("entries", &self.entries).finish_non_exhaustive()
    }
}

/// Indexes entries that have no ids, such as those of a DescribeAcls response.
impl FromIterator<AccessControlEntry> for AclImage {
    fn from_iter<I: IntoIterator<Item = AccessControlEntry>>(entries: I) -> Self {
        let mut image = Self::default();
        for (id, entry) in (1u128..).zip(entries) {
            image.insert(Uuid::from_u128(id), entry);
        }
        image
    }
}

/// A stored SCRAM credential.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// Salt.
    pub salt: Bytes,
    /// Stored key.
    pub stored_key: Bytes,
    /// Server key.
    pub server_key: Bytes,
    /// Iterations of the hash.
    pub iterations: i32,
}

impl std::fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScramCredential")
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

/// All SCRAM credentials, by mechanism number (1 SHA-256, 2 SHA-512) and user.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ScramImage {
    pub(crate) credentials: OrdMap<(i8, Arc<str>), Arc<ScramCredential>>,
}

impl ScramImage {
    /// The credential of a user for one mechanism.
    #[must_use]
    pub fn get(&self, mechanism: i8, user: &str) -> Option<&ScramCredential> {
        self.credentials.get(&(mechanism, Arc::from(user))).map(AsRef::as_ref)
    }

    /// The credential of the first user of a mechanism.
    #[must_use]
    pub fn first(&self, mechanism: i8) -> Option<&ScramCredential> {
        let ((found, _), credential) = self.credentials.get_next(&(mechanism, Arc::from("")))?;
        (*found == mechanism).then_some(credential.as_ref())
    }

    /// Credentials by mechanism, then user.
    pub fn iter(&self) -> impl Iterator<Item = (i8, &str, &ScramCredential)> {
        self.credentials
            .iter()
            .map(|((mechanism, user), credential)| (*mechanism, user.as_ref(), credential.as_ref()))
    }
}

/// A delegation token, fields as in `DelegationTokenRecord`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DelegationToken {
    /// Owner, as in `User:alice`.
    pub owner: String,
    /// Who asked for it.
    pub requester: String,
    /// Who may renew it.
    pub renewers: Vec<String>,
    /// Milliseconds since the Unix epoch.
    pub issue_timestamp_ms: i64,
    /// Milliseconds since the Unix epoch.
    pub max_timestamp_ms: i64,
    /// Milliseconds since the Unix epoch.
    pub expiration_timestamp_ms: i64,
}

impl DelegationToken {
    /// Whether the token's expiry time or maximum lifetime has passed.
    #[must_use]
    pub fn is_expired(&self, now_ms: i64) -> bool {
        self.expiration_timestamp_ms.min(self.max_timestamp_ms) < now_ms
    }
}

/// All delegation tokens, by token id.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DelegationTokenImage {
    pub(crate) tokens: OrdMap<Arc<str>, Arc<DelegationToken>>,
}

impl DelegationTokenImage {
    /// The token with this id. It may have expired: the controller removes tokens periodically.
    #[must_use]
    pub fn get(&self, token_id: &str) -> Option<&DelegationToken> {
        self.tokens.get(token_id).map(AsRef::as_ref)
    }

    /// Tokens in order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &DelegationToken)> {
        self.tokens.iter().map(|(id, token)| (id.as_ref(), token.as_ref()))
    }
}

/// Whom a quota binds: entity type (`user`, `client-id`, `ip`) to name, `None` for the default entity.
pub type QuotaEntity = BTreeMap<String, Option<String>>;

/// All quotas, by entity and then quota name.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ClientQuotasImage {
    pub(crate) quotas: OrdMap<QuotaEntity, OrdMap<Arc<str>, f64>>,
}

impl ClientQuotasImage {
    /// Quotas of one entity, if it has any.
    #[must_use]
    pub fn of(&self, entity: &QuotaEntity) -> Option<&OrdMap<Arc<str>, f64>> {
        self.quotas.get(entity)
    }

    /// Quotas by entity.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &OrdMap<Arc<str>, f64>)> {
        self.quotas.iter()
    }
}
