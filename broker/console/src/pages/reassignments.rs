//! The partition reassignments in progress.

use kelda_client::CliError;
use kelda_client::admin::{Place, Reassignment, partition_name};
use maud::html;

use super::{Rendered, Visit, page};
use crate::format::{self, UNKNOWN};
use crate::html;
use crate::query::Query;

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let mut moves = Vec::from_iter(visit.cluster.reassignments().map_err(CliError::from)?);
    moves.retain(|((topic, _), _)| query.matches(&[topic]));
    let (shown, pager) = html::paginate(query, "page", &moves);
    let replicas = shown.iter().flat_map(|(at, it)| it.replicas.iter().map(move |id| (*id, at)));
    let sizes = visit.sizes(replicas);
    // The bytes that the slowest new replica has, and the size of the largest replica.
    let progress = |place: &Place, it: &Reassignment| {
        let size = |id: &i32| Some(sizes.get(id)?.get(place)?.local.cast_signed());
        let whole = it.replicas.iter().filter_map(size).max()?;
        Some((it.adding.iter().map(|id| size(id).unwrap_or(0)).min().unwrap_or(whole), whole))
    };
    let without = |it: &Reassignment, others: &[i32]| {
        format::list(it.replicas.iter().filter(|id| !others.contains(id)))
    };
    let rows = html! {
        @for (place, it) in shown {
            tr {
                td.wrap { (html::topic_link(&place.0)) }
                td.number { (place.1) }
                td { (without(it, &it.adding)) }
                td { (without(it, &it.removing)) }
                td.nowrap {
                    @if let Some((copied, whole)) = progress(place, it) {
                        progress aria-hidden="true" max=(whole.max(1)) value=(copied) {}
                        (format::size(Some(copied))) " of " (format::size(Some(whole)))
                        @let silent = format::list(it.adding.iter().filter(|id| !sizes.contains_key(id)));
                        @if !silent.is_empty() { span.muted { ", without a report from broker " (silent) } }
                    } @else { (UNKNOWN) }
                }
                td.actions {
                    (visit.row_action("reassignment/cancel", &[("topic", &place.0), ("partition", &place.1.to_string())], "Cancel", &partition_name(place)))
                }
            }
        }
    };
    let body = html! {
        div.title { h1 { "Reassignments" } }
        (html::filter(query, "Topic name", &html! {}))
        div id="live" data-refresh {
            (visit.notices())
            @if shown.is_empty() {
                (html::no_rows(query, "No reassignment is in progress", "To spread replicas evenly over the brokers, run `kelda cluster rebalance`."))
            } @else {
                (html::table(&["Topic", ">Partition", "From brokers", "To brokers", "Copied", ""], &rows))
                (pager)
            }
        }
    };
    page("Reassignments", body)
}
