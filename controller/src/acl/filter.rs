//! The filters of DescribeAcls and DeleteAcls.

use super::{AccessControlEntry, AclOperation, PatternType, Permission, ResourceType, WILDCARD};

/// Selects ACLs. `None` and `Any` match every value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AclFilter<'a> {
    /// The type of the resource.
    pub resource_type: ResourceType,
    /// The name of the resource, or of the pattern.
    pub resource_name: Option<&'a str>,
    /// `Match` selects every pattern that applies to the name: literal, wildcard and prefixed.
    pub pattern_type: PatternType,
    /// Compared as text, so `User:*` selects only wildcard entries.
    pub principal: Option<&'a str>,
    /// Compared as text.
    pub host: Option<&'a str>,
    /// Compared exactly, so `All` selects only entries for `ALL`.
    pub operation: AclOperation,
    /// Whether the entry allows or denies.
    pub permission: Permission,
}

impl AclFilter<'_> {
    /// Selects every ACL.
    pub const ANY: AclFilter<'static> = AclFilter {
        resource_type: ResourceType::Any,
        resource_name: None,
        pattern_type: PatternType::Any,
        principal: None,
        host: None,
        operation: AclOperation::Any,
        permission: Permission::Any,
    };

    /// Whether the filter selects the entry.
    #[must_use]
    pub fn matches(&self, entry: &AccessControlEntry) -> bool {
        [ResourceType::Any.code(), entry.resource_type].contains(&self.resource_type.code())
            && [AclOperation::Any.code(), entry.operation].contains(&self.operation.code())
            && [Permission::Any.code(), entry.permission_type].contains(&self.permission.code())
            && self.principal.is_none_or(|principal| principal == entry.principal)
            && self.host.is_none_or(|host| host == entry.host)
            && self
                .matches_pattern(PatternType::from_code(entry.pattern_type), &entry.resource_name)
    }

    fn matches_pattern(&self, pattern_type: PatternType, pattern: &str) -> bool {
        match (self.pattern_type, self.resource_name) {
            (PatternType::Match, None) => true,
            (PatternType::Match, Some(name)) if pattern_type == PatternType::Literal => {
                pattern == name || pattern == WILDCARD
            }
            (PatternType::Match, Some(name)) => name.starts_with(pattern),
            (wanted, name) => {
                (wanted == PatternType::Any || wanted == pattern_type)
                    && name.is_none_or(|name| name == pattern)
            }
        }
    }
}
