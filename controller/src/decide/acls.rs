//! DescribeAcls, CreateAcls and DeleteAcls.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use protocol_compat::ErrorCode;

use super::{Context, Decision, text};
use crate::acl::host::HostPattern;
use crate::acl::{
    AccessControlEntry, AclFilter, AclOperation, CLUSTER_NAME, PatternType, Permission,
    ResourceType,
};
use crate::error::RequestError;
use crate::image::AclImage;
use crate::records::MetadataRecord;
use crate::records::metadata::{AccessControlEntryRecord, RemoveAccessControlEntryRecord};
use crate::stated::Files;

/// The most ACLs that one request may create or delete, as in Kafka.
const CHANGES_MAX: usize = 10_000;
/// The most rows in a DeleteAcls response, which lists an ACL once for each matching filter.
const MATCHES_MAX: usize = 10 * CHANGES_MAX;
/// The `metadata.version` 4.4-IV1.
const CIDR_SINCE: i16 = 32;
const NO_AUTHORIZER: &str = "No Authorizer is configured.";

/// Lists the ACLs that the filter selects. `acls` is `None` on a node without an authorizer.
#[must_use]
pub fn describe(acls: Option<&AclImage>, request: &DescribeAclsRequest) -> DescribeAclsResponse {
    let Some(acls) = acls else {
        return DescribeAclsResponse::default()
            .with_error_code(ErrorCode::SecurityDisabled.code())
            .with_error_message(Some(text("No Authorizer is configured on the broker")));
    };
    let filter = AclFilter {
        resource_type: ResourceType::from_code(request.resource_type_filter),
        resource_name: request.resource_name_filter.as_deref(),
        pattern_type: PatternType::from_code(request.pattern_type_filter),
        principal: request.principal_filter.as_deref(),
        host: request.host_filter.as_deref(),
        operation: AclOperation::from_code(request.operation),
        permission: Permission::from_code(request.permission_type),
    };
    let entries: BTreeSet<_> = acls.matching(&filter).map(|(_, entry)| entry).collect();
    let mut patterns: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for entry in entries {
        let pattern = (entry.resource_type, &entry.resource_name, entry.pattern_type);
        patterns.entry(pattern).or_default().push(
            AclDescription::default()
                .with_principal(text(&entry.principal))
                .with_host(text(&entry.host))
                .with_operation(entry.operation)
                .with_permission_type(entry.permission_type),
        );
    }
    let resources = patterns.into_iter().map(|((resource_type, name, pattern_type), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_pattern_type(pattern_type)
            .with_acls(acls)
    });
    DescribeAclsResponse::default().with_resources(resources.collect())
}

/// Why the cluster could not enforce a new ACL.
pub(crate) fn missing_authorizer(context: &Context<'_>) -> Option<String> {
    if !context.settings.has_authorizer() {
        return Some(NO_AUTHORIZER.to_owned());
    }
    let files = Files::new(context.image, &context.settings.static_configs);
    files
        .broker_without_authorizer()
        .map(|id| format!("No Authorizer is configured on broker {id}."))
}

/// Creates the valid ACLs that do not exist yet.
pub(crate) fn create(
    context: &mut Context<'_>,
    request: &CreateAclsRequest,
) -> Decision<CreateAclsResponse> {
    let fail =
        |code, message: Option<&str>| Decision::answer(create_failed(request, code, message));
    if let Some(message) = missing_authorizer(context) {
        return fail(ErrorCode::SecurityDisabled, Some(&message));
    }
    if request.creations.iter().any(has_filter_value) {
        return fail(ErrorCode::UnknownServerError, None);
    }
    let allows_cidr = context.image.features().metadata_version() >= CIDR_SINCE;
    let mut new = BTreeSet::new();
    let results = request.creations.iter().map(|creation| match validate(creation, allows_cidr) {
        Ok(entry) => {
            if !context.image.acls().contains(&entry) {
                new.insert(entry);
            }
            AclCreationResult::default()
        }
        Err(error) => AclCreationResult::default()
            .with_error_code(error.code().code())
            .with_error_message(Some(text(error.message()))),
    });
    let response = CreateAclsResponse::default().with_results(results.collect());
    if new.len() > CHANGES_MAX {
        let message = "Unable to perform excessively large batch operation.";
        return fail(ErrorCode::PolicyViolation, Some(message));
    }
    // A batch above the log's size limit is split, so the denials are written first.
    let mut new = Vec::from_iter(new);
    new.sort_by_key(|entry| entry.permission_type != Permission::Deny.code());
    let records = new.into_iter().map(|entry| {
        MetadataRecord::AccessControlEntry(AccessControlEntryRecord {
            id: (context.new_id)(),
            resource_type: entry.resource_type,
            resource_name: entry.resource_name,
            pattern_type: entry.pattern_type,
            principal: entry.principal,
            host: entry.host,
            operation: entry.operation,
            permission_type: entry.permission_type,
        })
    });
    Decision { records: records.collect(), response }
}

/// A response in which every creation has the same error.
pub(crate) fn create_failed(
    request: &CreateAclsRequest,
    code: ErrorCode,
    message: Option<&str>,
) -> CreateAclsResponse {
    let result = AclCreationResult::default()
        .with_error_code(code.code())
        .with_error_message(message.map(text));
    CreateAclsResponse::default().with_results(vec![result; request.creations.len()])
}

/// Whether a creation has a value that only filters may have. Kafka then fails the whole request.
fn has_filter_value(creation: &AclCreation) -> bool {
    let pattern_type = PatternType::from_code(creation.resource_pattern_type);
    matches!(pattern_type, PatternType::Any | PatternType::Match)
        || creation.resource_type == ResourceType::Any.code()
        || creation.operation == AclOperation::Any.code()
        || creation.permission_type == Permission::Any.code()
}

fn validate(creation: &AclCreation, allows_cidr: bool) -> Result<AccessControlEntry, RequestError> {
    let invalid = |message: &str| Err(RequestError::new(ErrorCode::InvalidRequest, message));
    let resource_type = ResourceType::from_code(creation.resource_type);
    let (name, principal) = (creation.resource_name.as_str(), creation.principal.as_str());
    let host = creation.host.as_str();
    if resource_type == ResourceType::Cluster && name != CLUSTER_NAME {
        return invalid("The only valid name for the CLUSTER resource is kafka-cluster");
    }
    if name.is_empty() {
        return invalid("Invalid empty resource name");
    }
    let codes = [
        ("resourceType", resource_type.code()),
        ("patternType", PatternType::from_code(creation.resource_pattern_type).code()),
        ("operation", AclOperation::from_code(creation.operation).code()),
        ("permissionType", Permission::from_code(creation.permission_type).code()),
    ];
    if let Some((field, _)) = codes.iter().find(|(_, code)| *code == 0) {
        return invalid(&format!("Invalid {field} UNKNOWN"));
    }
    if !principal.contains(':') {
        return invalid(&format!(
            "Could not parse principal from `{principal}` (no colon is present separating the \
             principal type from the principal name)"
        ));
    }
    if host.is_empty() {
        return invalid("Host pattern cannot be null or empty");
    }
    if host.contains('/') {
        if !allows_cidr {
            return Err(RequestError::new(
                ErrorCode::UnsupportedVersion,
                "CIDR-based ACL host patterns require metadata version 4.4-IV1 or higher.",
            ));
        }
        if let Err(reason) = HostPattern::range(host) {
            return invalid(&format!("Invalid CIDR notation '{host}': {reason}"));
        }
    }
    Ok(AccessControlEntry {
        resource_type: creation.resource_type,
        resource_name: name.to_owned(),
        pattern_type: creation.resource_pattern_type,
        principal: principal.to_owned(),
        host: host.to_owned(),
        operation: creation.operation,
        permission_type: creation.permission_type,
    })
}

/// Deletes the ACLs that the filters select. Every filter sees the ACLs from before the request.
pub(crate) fn delete(
    context: &Context<'_>,
    request: &DeleteAclsRequest,
) -> Decision<DeleteAclsResponse> {
    let fail = |code, message| Decision::answer(delete_failed(request, code, Some(message)));
    if !context.settings.has_authorizer() {
        return fail(ErrorCode::SecurityDisabled, NO_AUTHORIZER);
    }
    let (mut removed, mut rows) = (BTreeMap::new(), 0);
    let mut results = Vec::new();
    for filter in request.filters.iter().map(filter_of) {
        let mut result = DeleteAclsFilterResult::default().with_error_message(None);
        if let Some(message) = unknown_part(&filter) {
            result.error_code = ErrorCode::InvalidRequest.code();
            results.push(result.with_error_message(Some(text(message))));
            continue;
        }
        let mut matching: Vec<_> = context.image.acls().matching(&filter).collect();
        matching.sort_by_key(|&(_, entry)| entry.resource_name.as_str());
        for (id, entry) in matching {
            if removed.len() >= CHANGES_MAX || rows >= MATCHES_MAX {
                let message = "Cannot remove more than 10000 acls in a single delete operation.";
                return fail(ErrorCode::InvalidRequest, message);
            }
            rows += 1;
            result.matching_acls.push(removed.entry(id).or_insert_with(|| deleted(entry)).clone());
        }
        results.push(result);
    }
    // As in `create`: if the batch is split, the denials remain until the end.
    let mut removed = Vec::from_iter(removed);
    removed.sort_by_key(|(_, acl)| acl.permission_type == Permission::Deny.code());
    let records = removed.into_iter().map(|(id, _)| {
        MetadataRecord::RemoveAccessControlEntry(RemoveAccessControlEntryRecord { id })
    });
    let response = DeleteAclsResponse::default().with_filter_results(results);
    Decision { records: records.collect(), response }
}

/// A response in which every filter has the same error.
pub(crate) fn delete_failed(
    request: &DeleteAclsRequest,
    code: ErrorCode,
    message: Option<&str>,
) -> DeleteAclsResponse {
    let result = DeleteAclsFilterResult::default()
        .with_error_code(code.code())
        .with_error_message(message.map(text));
    DeleteAclsResponse::default().with_filter_results(vec![result; request.filters.len()])
}

fn filter_of(filter: &DeleteAclsFilter) -> AclFilter<'_> {
    AclFilter {
        resource_type: ResourceType::from_code(filter.resource_type_filter),
        resource_name: filter.resource_name_filter.as_deref(),
        pattern_type: PatternType::from_code(filter.pattern_type_filter),
        principal: filter.principal_filter.as_deref(),
        host: filter.host_filter.as_deref(),
        operation: AclOperation::from_code(filter.operation),
        permission: Permission::from_code(filter.permission_type),
    }
}

fn unknown_part(filter: &AclFilter<'_>) -> Option<&'static str> {
    if filter.resource_type == ResourceType::Unknown || filter.pattern_type == PatternType::Unknown
    {
        return Some("Unknown patternFilter.");
    }
    (filter.operation == AclOperation::Unknown || filter.permission == Permission::Unknown)
        .then_some("Unknown entryFilter.")
}

fn deleted(entry: &AccessControlEntry) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(entry.resource_type)
        .with_resource_name(text(&entry.resource_name))
        .with_pattern_type(entry.pattern_type)
        .with_principal(text(&entry.principal))
        .with_host(text(&entry.host))
        .with_operation(entry.operation)
        .with_permission_type(entry.permission_type)
}
