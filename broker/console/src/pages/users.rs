//! The SCRAM users and the quotas of the cluster.

use kelda_client::admin::{quotas, users};
use kelda_client::escape;
use maud::html;

use super::{Rendered, Visit, configs, page};
use crate::format::{self, UNKNOWN, plural};
use crate::html;
use crate::query::{Query, link};

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let mut users = users::describe(visit.cluster.bootstrap()?, None)?;
    users.retain(|user| query.matches(&[&user.name]));
    let (shown, pager) = html::paginate(query, "page", &users);
    let rows = html! {
        @for user in shown {
            @let subject = [("user", &*user.name)];
            tr {
                td.wrap { (escape::line(&user.name)) }
                td { (format::list(user.credentials.iter().map(|(mechanism, _)| mechanism.name()))) }
                td { a href=(link("/console/acls", &[("principal", &format!("User:{}", user.name))])) aria-label={ "ACLs of " (escape::line(&user.name)) } { "ACLs" } }
                td.actions {
                    (visit.row_action("user/password", &subject, "Change password", &user.name))
                    (visit.row_action("user/delete", &subject, "Delete", &user.name))
                }
            }
        }
    };
    let body = html! {
        div.title {
            h1 { "Users" } span.muted { (plural(users.len(), "SCRAM user")) }
            div.actions { (visit.action("user/create", &[], "Create user")) }
        }
        (html::filter(query, "User name", &html! {}))
        @if shown.is_empty() {
            (html::no_rows(query, "No users", "Create one with `kelda user create NAME`. Users with certificates, tokens or PLAIN passwords are not stored in the cluster."))
        } @else { (html::table(&["User", "Mechanisms", "Permissions", ""], &rows)) (pager) }
    };
    page("Users", body)
}

pub(super) fn quotas(visit: &mut Visit, query: &Query) -> Rendered {
    let all = quotas::describe(visit.cluster.bootstrap()?)?;
    let quotas = all.iter().flat_map(|(entity, all)| all.iter().map(move |quota| (entity, quota)));
    let quotas = Vec::from_iter(
        quotas.filter(|(entity, (name, _))| query.matches(&[&entity.to_string(), name])),
    );
    let (shown, pager) = html::paginate(query, "page", &quotas);
    let rows = html! {
        @for (entity, (name, value)) in shown {
            @let [user, client, ip] = entity.names().map(Option::unwrap_or_default);
            @let subject = [("user", user), ("client", client), ("ip", ip), ("quota", name)];
            tr {
                @for name in entity.names() { td { (escape::line(name.unwrap_or(UNKNOWN))) } }
                td.mono { (escape::line(name)) }
                td.nowrap { (configs::with_unit(name, &value.to_string())) }
                @let row = format!("{name} of {entity}");
                td.actions {
                    (visit.row_action("quota/set", &subject, "Edit", &row))
                    (visit.row_action("quota/delete", &subject, "Delete", &row))
                }
            }
        }
    };
    let body = html! {
        div.title {
            h1 { "Quotas" } span.muted { (plural(quotas.len(), "quota")) }
            div.actions { (visit.action("quota/set", &[], "Set quota")) }
        }
        (html::filter(query, "User, client id or quota", &html! {}))
        @if shown.is_empty() {
            (html::no_rows(query, "No quotas", "Set one with `kelda quota set --user NAME producer_byte_rate=10MiB`."))
        } @else {
            (html::table(&["User", "Client id", "IP address", "Quota", "Limit on each broker", ""], &rows)) (pager)
        }
    };
    page("Quotas", body)
}
