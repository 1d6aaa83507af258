//! The pages, by path.

mod acls;
pub(crate) mod actions;
mod activity;
mod causes;
mod cluster;
mod configs;
mod consumers;
mod groups;
mod mirrors;
mod reassignments;
mod records;
mod save;
mod schemas;
mod topics;
mod transactions;
mod users;
mod visit;

use axum::http::StatusCode;
use maud::Markup;

pub(crate) use self::visit::{Mode, Permits, Rights, Visit};
use crate::problem::Problem;
use crate::query::Query;

/// A page without its frame.
#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) status: StatusCode,
    pub(crate) title: String,
    pub(crate) body: Markup,
}

impl From<Problem> for Page {
    fn from(problem: Problem) -> Self {
        let body = crate::html::problem(&problem);
        Self { status: problem.status, title: problem.title.to_owned(), body }
    }
}

/// The content of a response.
pub(crate) enum View {
    Page(Page),
    Redirect(String),
    Json(String),
}

type Rendered = Result<View, Problem>;

fn page(title: impl Into<String>, body: Markup) -> Rendered {
    Ok(View::Page(Page { status: StatusCode::OK, title: title.into(), body }))
}

/// Queries the cluster and renders a page. Blocks.
pub(crate) fn render(visit: &mut Visit, query: &Query) -> Rendered {
    let segments: Vec<_> = query.path.split('/').filter(|it| !it.is_empty()).skip(1).collect();
    match segments[..] {
        [] => cluster::overview(visit, query),
        ["brokers", id] => cluster::broker(visit, query, id),
        ["topics"] => topics::list(visit, query),
        ["topics", topic] => topics::partitions(visit, query, topic),
        ["topics", topic, "configs"] => topics::configs(visit, query, topic),
        ["topics", topic, "traffic"] => topics::traffic(visit, topic),
        ["topics", topic, "records"] => records::browse(visit, query, topic),
        ["groups"] => groups::list(visit, query),
        ["groups", "detail"] => groups::detail(visit, query),
        ["groups", "configs"] => groups::configs(visit, query),
        ["schemas", ref path @ ..] => schemas::render(visit, query, path),
        ["transactions"] => transactions::list(visit, query),
        ["reassignments"] => reassignments::list(visit, query),
        ["acls"] => acls::list(visit, query),
        ["users"] => users::list(visit, query),
        ["quotas"] => users::quotas(visit, query),
        _ => Err(Problem::not_found("The console has no such page.")),
    }
}
