//! The frame of every page, and the elements that pages share. The templates escape all text.

use std::ops::Range;

use kelda_client::escape;
use maud::{DOCTYPE, Markup, html};

use crate::access::User;
use crate::format::count;
use crate::problem::Problem;
use crate::query::{Query, link};

pub(crate) const ROWS_PER_PAGE: usize = 50;
const SECTIONS: [(&str, &str); 9] = [
    ("/console", "Cluster"),
    ("/console/topics", "Topics"),
    ("/console/groups", "Groups"),
    ("/console/schemas", "Schemas"),
    ("/console/transactions", "Transactions"),
    ("/console/reassignments", "Reassignments"),
    ("/console/acls", "ACLs"),
    ("/console/users", "Users"),
    ("/console/quotas", "Quotas"),
];

/// What the frame of a page shows.
#[derive(Clone)]
pub(crate) struct Frame {
    pub(crate) node_id: i32,
    pub(crate) path: String,
    pub(crate) user: Option<User>,
    pub(crate) has_login_form: bool,
    /// Whether actions are on for this browser.
    pub(crate) may_act: bool,
    /// The result of the action that led here.
    pub(crate) done: Option<Markup>,
}

impl Frame {
    pub(crate) fn around(&self, title: &str, body: &Markup) -> Markup {
        // `/console/actions/topic/create` belongs to `/console/topics`.
        let own = self.path.replacen("/actions/", "/", 1);
        let section =
            SECTIONS.iter().rfind(|(path, _)| own.starts_with(path.trim_end_matches('s')));
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (escape::line(title)) " · Kelda" }
                    link rel="icon" href="/console/icon.svg";
                    link rel="stylesheet" href="/console/console.css";
                    script src="/console/console.js" defer {}
                }
                body {
                    a.skip href="#main" { "Skip to the content" }
                    header {
                        a.brand href="/console" { img src="/console/icon.svg" alt=""; "Kelda" }
                        @if let Some(user) = &self.user {
                            nav aria-label="Sections" {
                                @for entry in &SECTIONS {
                                    (tab(entry.0, entry.1, section == Some(entry)))
                                }
                            }
                            div.user {
                                span id="principal" { "User:" (escape::line(user.name())) }
                                @if matches!(user, User::Session(_)) {
                                    form method="post" action="/console/logout" {
                                        button { "Log out" }
                                    }
                                } @else if *user == User::Anonymous && self.has_login_form {
                                    a.button href="/console/login" { "Log in" }
                                }
                            }
                        }
                    }
                    main id="main" tabindex="-1" {
                        p.notice.warn id="stale" role="status" hidden {}
                        @if let Some(done) = &self.done { (done) }
                        (body)
                    }
                    footer {
                        "Served by broker " (self.node_id) " · times are in UTC"
                        @if !self.may_act { " · read-only; " code { "kelda.console.actions" } " enables changes" }
                    }
                }
            }
        }
    }
}

pub(crate) fn tab(target: &str, name: &str, is_current: bool) -> Markup {
    html! { a href=(target) aria-current=[is_current.then_some("page")] { (name) } }
}

/// `tone` is `good`, `warn`, `bad` or empty.
pub(crate) fn badge(tone: &str, text: &str) -> Markup {
    html! { span class={ "badge " (tone) } { (text) } }
}

/// A figure with its name.
pub(crate) fn stat(name: &str, value: &str, tone: &str) -> Markup {
    html! { div class={ "card stat " (tone) } { dt { (name) } dd { (escape::line(value)) } } }
}

/// As [`stat`], with a remark after the figure.
pub(crate) fn stat_and(name: &str, value: &str, remark: &str) -> Markup {
    html! { div.card.stat { dt { (name) } dd { (value) " " small.muted { (remark) } } } }
}

/// A text in which `backticks` mark commands.
pub(crate) fn prose(text: &str) -> Markup {
    html! {
        @for (index, part) in escape::line(text).split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// Stands in for a table without rows.
pub(crate) fn empty(title: &str, hint: &str) -> Markup {
    html! { div.card.empty { h3 { (title) } p { (prose(hint)) } } }
}

/// As [`empty`], unless a filter removed the rows.
pub(crate) fn no_rows(query: &Query, title: &str, hint: &str) -> Markup {
    if query.get("q").is_empty() && query.get("where").is_empty() {
        return empty(title, hint);
    }
    let all = query.with(&[("q", ""), ("where", ""), ("page", "")]);
    html! { div.card.empty { h3 { "Nothing matches the filter" } p { a href=(all) { "Show all" } } } }
}

pub(crate) fn problem(problem: &Problem) -> Markup {
    html! { div.card.empty.problem role="alert" { h3 { (problem.title) } p { (prose(&problem.detail)) } } }
}

/// Says which parts of a page are missing.
pub(crate) fn notices(texts: &[String]) -> Markup {
    html! { @for text in texts { p.notice.warn { (prose(text)) } } }
}

/// The form that sets the parameter `q`, with further controls.
pub(crate) fn filter(query: &Query, placeholder: &str, more: &Markup) -> Markup {
    html! {
        // After Back, the fields must show the filter of the results, and not a later input.
        form.toolbar role="search" action=(query.path) autocomplete="off" {
            input type="search" name="q" value=(query.get("q")) placeholder=(placeholder)
                aria-label=(placeholder);
            (more)
            button { "Filter" }
        }
        @if query.get("q").contains(['“', '”', '„', '‘']) {
            p.notice.warn { "The curly quotes are part of the text to find. Remove them, or use straight ones." }
        }
    }
}

pub(crate) fn checkbox(query: &Query, name: &str, label: &str) -> Markup {
    html! {
        label.check {
            input type="checkbox" name=(name) value="1" checked[!query.get(name).is_empty()];
            (label)
        }
    }
}

/// A menu of values and their labels. Without a `label`, the menu must be inside one.
pub(crate) fn select(
    query: &Query,
    name: &str,
    label: Option<&str>,
    options: &[(&str, &str)],
) -> Markup {
    html! {
        select name=(name) aria-label=[label] {
            @for (value, label) in options {
                option value=(value) selected[query.get(name) == *value] { (label) }
            }
        }
    }
}

/// A table. A heading that starts with `>` is that of a column of numbers.
pub(crate) fn table(headings: &[&str], rows: &Markup) -> Markup {
    html! {
        div.card.scroll { table {
            thead { tr {
                @for heading in headings {
                    th.number[heading.starts_with('>')] aria-label=[heading.is_empty().then_some("Actions")] {
                        (heading.trim_start_matches('>'))
                    }
                }
            } }
            tbody { (rows) }
        } }
    }
}

/// The rows of the page that the parameter `name` selects, and the links to other pages.
pub(crate) fn paginate<'a, T>(query: &Query, name: &str, rows: &'a [T]) -> (&'a [T], Markup) {
    let (shown, links) = page_range(query, name, rows.len(), ROWS_PER_PAGE);
    (&rows[shown], links)
}

/// As [`paginate`], for `total` rows in pages of `size`.
pub(crate) fn page_range(
    query: &Query,
    name: &str,
    total: usize,
    size: usize,
) -> (Range<usize>, Markup) {
    let pages = total.div_ceil(size).max(1);
    let page = query.get(name).parse().unwrap_or(1).clamp(1, pages);
    let (start, end) = ((page - 1) * size, (page * size).min(total));
    let steps = [("First", 1), ("Previous", page - 1), ("Next", page + 1), ("Last", pages)];
    let links = html! {
        @if pages > 1 {
            nav.pager aria-label="Pages" {
                span { (count(start + 1)) "–" (count(end)) " of " (count(total)) }
                @for (label, target) in steps {
                    @let is_other = target != page && (1..=pages).contains(&target);
                    a.button href=[is_other.then(|| query.with(&[(name, &target.to_string())]))] {
                        (label)
                    }
                }
            }
        }
    };
    (start..end, links)
}

/// The path of a topic's page, with a suffix such as `/records`.
pub(crate) fn topic_path(topic: &str, suffix: &str) -> String {
    let topic: String = form_urlencoded::byte_serialize(topic.as_bytes()).collect();
    format!("/console/topics/{topic}{suffix}")
}

pub(crate) fn topic_link(topic: &str) -> Markup {
    html! { a href=(topic_path(topic, "")) { (escape::line(topic)) } }
}

/// The path of a schema's page. `subject` selects the context of the id, and may be empty.
pub(crate) fn schema_path(id: i32, subject: &str) -> String {
    link(&format!("/console/schemas/ids/{id}"), &[("subject", subject)])
}

/// The link to the records from an offset on, which need not have a record itself.
pub(crate) fn records_path(topic: &str, position: (i32, i64)) -> String {
    record_link(topic, position, &[])
}

/// The link to one record, with further parameters.
pub(crate) fn record_path(topic: &str, position: (i32, i64), more: &[(&str, &str)]) -> String {
    record_link(topic, position, &[&[("limit", "1")], more].concat())
}

fn record_link(topic: &str, (partition, offset): (i32, i64), more: &[(&str, &str)]) -> String {
    let (partition, offset) = (partition.to_string(), offset.to_string());
    let start = [("from", "offset"), ("at", &*offset), ("partition", &*partition)];
    link(&topic_path(topic, "/records"), &[&start, more].concat())
}

/// A group id can be any text, even `..`, so it is a parameter and not a part of the path.
pub(crate) fn group_path(group: &str) -> String {
    link("/console/groups/detail", &[("id", group)])
}

pub(crate) fn group_link(group: &str) -> Markup {
    html! { a href=(group_path(group)) { (escape::line(group)) } }
}
