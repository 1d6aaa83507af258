//! DescribeAcls, CreateAcls and DeleteAcls.

use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, PatternType, Permission, ResourceType,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use crate::client::{Client, text};
use crate::refusal::{Refusal, check};

/// Parses a user name, `TYPE:NAME` or `*` to the principal of an ACL.
///
/// # Errors
/// The text is empty.
pub fn parse_principal(text: &str) -> Result<String, String> {
    match text.split_once(':') {
        _ if text.is_empty() => Err("expected a user name".to_owned()),
        // A distinguished name may contain a colon.
        Some((kind, _)) if kind.chars().all(char::is_alphanumeric) => Ok(text.to_owned()),
        _ => Ok(format!("User:{text}")),
    }
}

/// The permission, principal, operation, resource type, pattern type, resource name and host.
#[must_use]
pub fn fields(acl: &AccessControlEntry) -> [String; 7] {
    [
        Permission::from_code(acl.permission_type).name(),
        &acl.principal,
        AclOperation::from_code(acl.operation).name(),
        ResourceType::from_code(acl.resource_type).name(),
        PatternType::from_code(acl.pattern_type).name(),
        &acl.resource_name,
        &acl.host,
    ]
    .map(str::to_owned)
}

/// The ACLs that match a filter.
pub fn describe(
    client: &mut Client,
    filter: &AclFilter<'_>,
) -> Result<Vec<AccessControlEntry>, Refusal> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(filter.resource_type.code())
        .with_resource_name_filter(filter.resource_name.map(text))
        .with_pattern_type_filter(filter.pattern_type.code())
        .with_principal_filter(filter.principal.map(text))
        .with_host_filter(filter.host.map(text))
        .with_operation(filter.operation.code())
        .with_permission_type(filter.permission.code());
    let response = client.call(&request)?;
    check(response.error_code, response.error_message.as_deref())?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| AccessControlEntry {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.to_string(),
            pattern_type: resource.pattern_type,
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        })
    });
    Ok(acls.collect())
}

/// Creates ACLs. One that exists already is not an error.
pub fn create(client: &mut Client, acls: &[AccessControlEntry]) -> Result<(), Refusal> {
    let creations = acls.iter().map(|acl| {
        AclCreation::default()
            .with_resource_type(acl.resource_type)
            .with_resource_name(text(&acl.resource_name))
            .with_resource_pattern_type(acl.pattern_type)
            .with_principal(text(&acl.principal))
            .with_host(text(&acl.host))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission_type)
    });
    let response =
        client.call(&CreateAclsRequest::default().with_creations(creations.collect()))?;
    let mut results = response.results.iter();
    results.try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
}

/// Deletes the ACLs that match any of the filters, and returns them.
pub fn delete(
    client: &mut Client,
    filters: &[AclFilter<'_>],
) -> Result<Vec<AccessControlEntry>, Refusal> {
    let filters = filters.iter().map(|filter| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(filter.resource_type.code())
            .with_resource_name_filter(filter.resource_name.map(text))
            .with_pattern_type_filter(filter.pattern_type.code())
            .with_principal_filter(filter.principal.map(text))
            .with_host_filter(filter.host.map(text))
            .with_operation(filter.operation.code())
            .with_permission_type(filter.permission.code())
    });
    let response = client.call(&DeleteAclsRequest::default().with_filters(filters.collect()))?;
    let mut deleted = Vec::new();
    for result in &response.filter_results {
        check(result.error_code, result.error_message.as_deref())?;
        for acl in &result.matching_acls {
            check(acl.error_code, acl.error_message.as_deref())?;
            deleted.push(AccessControlEntry {
                resource_type: acl.resource_type,
                resource_name: acl.resource_name.to_string(),
                pattern_type: acl.pattern_type,
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission_type: acl.permission_type,
            });
        }
    }
    Ok(deleted)
}
