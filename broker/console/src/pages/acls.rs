//! The ACLs of the cluster.

use controller::acl::{AclOperation, PatternType, Permission, ResourceType};
use kafka_protocol::messages::DescribeAclsRequest;
use kelda_client::escape;
use maud::html;
use protocol_compat::ErrorCode;

use super::{Rendered, Visit, page};
use crate::format::plural;
use crate::html::{self, badge};
use crate::problem::Problem;
use crate::query::Query;

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ResourceType::Any.code())
        .with_resource_name_filter(None)
        .with_pattern_type_filter(PatternType::Any.code())
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(AclOperation::Any.code())
        .with_permission_type(Permission::Any.code());
    let response = visit.cluster.call_any(&request)?;
    if response.error_code == ErrorCode::SecurityDisabled.code() {
        let hint = "Every client may do everything. To enforce ACLs, set `authorizer.class.name` \
            on every node.";
        return page(
            "ACLs",
            html! { div.title { h1 { "ACLs" } } (html::empty("No authorizer", hint)) },
        );
    }
    Problem::check(response.error_code, "Listing ACLs")?;
    let acls = response.resources.iter().flat_map(|it| it.acls.iter().map(move |acl| (acl, it)));
    let mut acls: Vec<_> =
        acls.filter(|(acl, it)| query.matches(&[&acl.principal, &it.resource_name])).collect();
    acls.sort_by_key(|&(acl, it)| {
        (&acl.principal, it.resource_type, &it.resource_name, acl.operation)
    });
    let (shown, pager) = html::paginate(query, "page", &acls);
    let rows = html! {
        @for (acl, resource) in shown {
            @let permission = Permission::from_code(acl.permission_type);
            tr {
                td.wrap { (escape::line(&acl.principal)) }
                td { (badge(if permission == Permission::Allow { "good" } else { "bad" }, permission.name())) }
                td { (AclOperation::from_code(acl.operation).name()) }
                td { (ResourceType::from_code(resource.resource_type).name()) }
                td.wrap {
                    (escape::line(&resource.resource_name))
                    @if resource.pattern_type == PatternType::Prefixed.code() { " " (badge("", "prefix")) }
                }
                td { (escape::line(&acl.host)) }
            }
        }
    };
    let headings = ["Principal", "Permission", "Operation", "Resource type", "Resource", "Host"];
    let body = html! {
        div.title { h1 { "ACLs" } span.muted { (plural(acls.len(), "ACL")) } }
        (html::filter(query, "Principal or resource name", &html! {}))
        @if shown.is_empty() { (html::no_rows(query, "No ACLs", "Grant access with `kelda acl allow`.")) }
        @else { (html::table(&headings, &rows)) (pager) }
    };
    page("ACLs", body)
}
