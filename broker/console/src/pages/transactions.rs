//! The open transactions of all coordinators, oldest first.

use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest};
use kelda_client::client::text;
use kelda_client::clock::wall_clock;
use kelda_client::escape;
use maud::{Markup, html};
use protocol_compat::{ErrorCode, system_topics};

use super::{Rendered, Visit, page};
use crate::format::{self, UNKNOWN, plural};
use crate::html::{self, badge};
use crate::query::Query;

const OPEN_STATES: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];
/// The transactions of one coordinator that a page describes.
const DESCRIBED_MAX: usize = 5_000;

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let request =
        ListTransactionsRequest::default().with_state_filters(OPEN_STATES.map(text).into());
    let mut open = Vec::new();
    for id in visit.coordinators(&system_topics::TRANSACTIONS, "transactions") {
        let Some(listed) = visit.call(id, &request) else { continue };
        visit.accepts(id, listed.error_code);
        let ids = listed.transaction_states.into_iter().map(|it| it.transactional_id);
        let mut ids: Vec<_> = ids.filter(|it| query.matches(&[it])).collect();
        if ids.len() > DESCRIBED_MAX {
            visit.note(format!("Broker {id} has too many open transactions, so the list lacks some, which may be the oldest. Use the filter."));
            ids.truncate(DESCRIBED_MAX);
        }
        let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
        let states = visit.call(id, &request).into_iter().flat_map(|it| it.transaction_states);
        // A transaction may have ended and expired since the listing.
        let states = states.filter(|it| it.error_code != ErrorCode::TransactionalIdNotFound.code());
        let states = states.filter(|it| visit.accepts(id, it.error_code));
        let states = states.filter(|it| OPEN_STATES.contains(&it.transaction_state.as_str()));
        open.extend(states.map(|state| (state, id)));
    }
    open.sort_by_key(|(state, _)| state.transaction_start_time_ms);
    let (shown, pager) = html::paginate(query, "page", &open);
    let headings =
        ["Transactional id", "State", ">Age", ">Timeout", "Producer", "Coordinator", "Partitions"];
    let body = html! {
        div.title { h1 { "Open transactions" } }
        (visit.scope("transactions and topics"))
        (html::filter(query, "Transactional id", &html! {}))
        div id="live" data-refresh {
            (visit.notices())
            @if shown.is_empty() {
                (html::no_rows(query, "No open transactions", "To find transactions that no coordinator knows, run `kelda txn hanging`."))
            } @else {
                (html::table(&headings, &html! { @for (state, id) in shown { (row(state, *id)) } }))
                (pager)
            }
        }
    };
    page("Transactions", body)
}

fn row(state: &TransactionState, coordinator: i32) -> Markup {
    let began = Some(state.transaction_start_time_ms).filter(|ms| *ms >= 0);
    let age_ms = began.map(|ms| wall_clock().0.saturating_sub(ms));
    let is_late = age_ms > Some(state.transaction_timeout_ms.into());
    let topics = state.topics.iter();
    let topics = topics
        .map(|it| format!("{} ({})", it.topic.as_str(), plural(it.partitions.len(), "partition")));
    html! {
        tr {
            td.wrap { (escape::line(&state.transactional_id)) }
            td.nowrap {
                (badge("", &state.transaction_state))
                @if is_late { " " (badge("bad", "Past its timeout")) }
            }
            td.number { (age_ms.map_or_else(|| UNKNOWN.to_owned(), |ms| format::millis(ms as f64))) }
            td.number { (format::millis(state.transaction_timeout_ms.into())) }
            td.nowrap { (state.producer_id.0) span.muted { ", epoch " (state.producer_epoch) } }
            td.nowrap { "Broker " (coordinator) }
            td.wrap { (escape::line(&format::list(topics))) }
        }
    }
}
