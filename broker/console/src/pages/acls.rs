//! The ACLs of the cluster.

use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, PatternType, Permission, ResourceType,
};
use kelda_client::admin::acls;
use kelda_client::escape;
use kelda_client::refusal::Refusal;
use maud::{Markup, html};
use protocol_compat::ErrorCode;

use super::{Rendered, Visit, page};
use crate::form;
use crate::format::plural;
use crate::html::{self, badge};
use crate::query::{Query, link};

const EVERYONE: &str = "User:*";

/// `actions` fills the last column.
fn table(acls: &[AccessControlEntry], actions: impl Fn(&AccessControlEntry) -> Markup) -> Markup {
    let rows = html! {
        @for acl in acls {
            @let permission = Permission::from_code(acl.permission_type);
            tr {
                td.wrap { (escape::line(&acl.principal)) }
                td { (badge(if permission == Permission::Allow { "good" } else { "bad" }, permission.name())) }
                td { (AclOperation::from_code(acl.operation).name()) }
                td { (ResourceType::from_code(acl.resource_type).name()) }
                td.wrap {
                    (escape::line(&acl.resource_name))
                    @if acl.pattern_type == PatternType::Prefixed.code() { " " (badge("", "prefix")) }
                }
                td { (escape::line(&acl.host)) }
                td.actions { (actions(acl)) }
            }
        }
    };
    html::table(
        &["Principal", "Permission", "Operation", "Resource type", "Resource", "Host", ""],
        &rows,
    )
}

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let mut acls = match acls::describe(visit.cluster.bootstrap()?, &AclFilter::ANY) {
        Err(Refusal::Broker(code, _)) if code == ErrorCode::SecurityDisabled.code() => {
            let hint = "Every client may do everything. To enforce ACLs, set `authorizer.class.name` \
                on every node.";
            return page(
                "ACLs",
                html! { div.title { h1 { "ACLs" } } (html::empty("No authorizer", hint)) },
            );
        }
        acls => acls?,
    };
    let principal = query.get("principal");
    let of_everyone = acls.iter().filter(|acl| acl.principal == EVERYONE).count();
    acls.retain(|acl| principal.is_empty() || acl.principal == principal);
    acls.retain(|acl| query.matches(&[&acl.principal, &acl.resource_name]));
    acls.sort_by(|a, b| {
        let [a, b] =
            [a, b].map(|it| (&it.principal, it.resource_type, &it.resource_name, it.operation));
        a.cmp(&b)
    });
    let (shown, pager) = html::paginate(query, "page", &acls);
    let delete = |acl: &AccessControlEntry| {
        let codes = [acl.resource_type, acl.pattern_type, acl.operation, acl.permission_type]
            .map(|it| it.to_string());
        let names =
            [("principal", &*acl.principal), ("resource", &acl.resource_name), ("host", &acl.host)];
        let codes = ["type", "pattern", "operation", "permission"]
            .into_iter()
            .zip(codes.iter().map(String::as_str));
        let subjects = Vec::from_iter(names.into_iter().chain(codes));
        visit.row_action("acl/delete", &subjects, "Delete", &acls::fields(acl).join(" "))
    };
    let body = html! {
        div.title {
            h1 { "ACLs" } span.muted { (plural(acls.len(), "ACL")) }
            div.actions { (visit.action("acl/create", &[], "Add ACLs")) }
        }
        @if !principal.is_empty() {
            p.notice {
                "These are the ACLs of " b { (escape::line(principal)) } ". "
                @if of_everyone > 0 && principal != EVERYONE {
                    a href=(link(&query.path, &[("principal", EVERYONE)])) { "Those of all users" } " apply too. "
                }
                a href=(query.path) { "Show all ACLs" }
            }
        }
        (html::filter(query, "Principal or resource name", &html! { @if !principal.is_empty() { (form::hidden("principal", principal)) } }))
        @if shown.is_empty() { (html::no_rows(query, "No ACLs", "Grant access with `kelda acl allow`.")) }
        @else { (table(shown, delete)) (pager) }
    };
    page("ACLs", body)
}
