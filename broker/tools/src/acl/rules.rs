//! Resources and the operations of roles, for `kelda acl` and `kafka-acls`.

use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, CLUSTER_NAME, PatternType, Permission,
    ResourceType,
};

/// A resource pattern, or a filter of patterns.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Resource {
    pub(crate) kind: ResourceType,
    pub(crate) name: String,
    pub(crate) pattern: PatternType,
}

impl Resource {
    pub(crate) fn cluster() -> Self {
        let name = CLUSTER_NAME.to_owned();
        Self { kind: ResourceType::Cluster, name, pattern: PatternType::Literal }
    }

    pub(crate) fn of(acl: &AccessControlEntry) -> Self {
        Self {
            kind: ResourceType::from_code(acl.resource_type),
            name: acl.resource_name.clone(),
            pattern: PatternType::from_code(acl.pattern_type),
        }
    }

    /// Why no resource can match this pattern, if none can.
    pub(crate) fn impossible(&self) -> Option<String> {
        kelda_client::admin::acl_lint::impossible(self.kind, &self.name, self.pattern)
    }

    /// Whether an ACL for this operation can have an effect.
    pub(crate) fn supports(&self, operation: AclOperation) -> bool {
        operation == AclOperation::All || self.kind.operations().contains(&operation)
    }

    /// The filter for all ACLs of this resource.
    pub(crate) fn filter(&self) -> AclFilter<'_> {
        AclFilter {
            resource_type: self.kind,
            resource_name: Some(&self.name),
            pattern_type: self.pattern,
            ..AclFilter::ANY
        }
    }

    pub(crate) fn acl(
        &self,
        permission: Permission,
        principal: &str,
        host: &str,
        operation: AclOperation,
    ) -> AccessControlEntry {
        AccessControlEntry {
            resource_type: self.kind.code(),
            resource_name: self.name.clone(),
            pattern_type: self.pattern.code(),
            principal: principal.to_owned(),
            host: host.to_owned(),
            operation: operation.code(),
            permission_type: permission.code(),
        }
    }
}

/// The filter with the fields of an ACL.
pub(crate) fn filter_of(acl: &AccessControlEntry) -> AclFilter<'_> {
    AclFilter {
        resource_type: ResourceType::from_code(acl.resource_type),
        resource_name: Some(&acl.resource_name),
        pattern_type: PatternType::from_code(acl.pattern_type),
        principal: Some(&acl.principal),
        host: Some(&acl.host),
        operation: AclOperation::from_code(acl.operation),
        permission: Permission::from_code(acl.permission_type),
    }
}

/// The operations that `--producer` and `--consumer` stand for on a type of resource.
pub(crate) fn of_roles(kind: ResourceType, producer: bool, consumer: bool) -> Vec<AclOperation> {
    use AclOperation::{Create, Describe, Read, Write};
    let (produces, consumes): (&[_], &[_]) = match kind {
        ResourceType::Topic => (&[Write, Describe, Create], &[Read, Describe]),
        ResourceType::TransactionalId => (&[Write, Describe], &[]),
        ResourceType::Group => (&[], &[Read]),
        _ => (&[], &[]),
    };
    let produces = produces.iter().filter(|_| producer);
    let mut all: Vec<_> = produces.chain(consumes.iter().filter(|_| consumer)).copied().collect();
    all.sort();
    all.dedup();
    all
}
