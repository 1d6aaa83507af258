//! Takes this broker's cores through a step of a cut.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol_compat::ids::Uuid;

use super::messages::{self, Finish, Reply, Step};
use crate::core::Core;
use crate::remote_log::backup::{self, Last};

/// Responds to an encoded step.
pub(crate) async fn handle(core: &Rc<Core>, request: &[u8]) -> Bytes {
    let reply = match messages::decode(request) {
        Some((id, step)) => respond(core, id, step).await,
        None => Reply::Refused,
    };
    messages::encode(&reply)
}

/// The result of each core, unless one has none.
async fn on_cores<T, F>(
    core: &Rc<Core>,
    run: impl FnOnce(Rc<Core>) -> F + Clone + Send + 'static,
) -> Option<Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = Option<T>> + 'static,
{
    let all = core.shared.placement.cores().map(|id| core.on_core_async(id, run.clone()));
    join_all(all).await.into_iter().map(|it| it.ok().flatten()).collect()
}

pub(super) async fn respond(core: &Rc<Core>, id: Uuid, step: Step) -> Reply {
    let Some(age) = backup::age(&core.shared) else { return Reply::Refused };
    let progress = |is_done| if is_done { Reply::Done } else { Reply::Pending };
    let reply = match step {
        Step::Begin => on_cores(core, move |it| async move { it.cuts.begin(&it, id).await })
            .await
            .map(|_| Reply::Done),
        Step::Collect => on_cores(core, move |it| async move { it.cuts.collect(&it, id).await })
            .await
            .map(|_| Reply::Done),
        Step::Drain => {
            let drained = on_cores(core, move |it| async move { it.cuts.drain(&it, id) }).await;
            drained.map(|all| progress(all.into_iter().all(|it| it)))
        }
        Step::Report => {
            let reports =
                on_cores(core, move |it| async move { it.cuts.report(&it, id).await }).await;
            reports.map(|it| Reply::Report(it, super::millis(age)))
        }
        Step::Finish(it) => finish(core, id, it).await.map(Reply::Ticket),
        Step::Await(ticket) => backup::is_saved(core, ticket).map(progress),
        Step::Cancel => {
            on_cores(core, move |it| async move { Some(it.cuts.finish(&it, id, None)) })
                .await
                .map(|_| Reply::Done)
        }
        Step::Unknown => None,
    };
    reply.unwrap_or(Reply::Refused)
}

async fn finish(core: &Rc<Core>, id: Uuid, finish: Finish) -> Option<i64> {
    let raised = Arc::new(finish.is_cut.then_some(finish.raised));
    let end = move |core: Rc<Core>| async move { core.cuts.finish(&core, id, (*raised).as_ref()) };
    let began = on_cores(core, end).await.and_then(|all| all.into_iter().min());
    if let Ok(age_ms) = u64::try_from(finish.complete_age_ms) {
        backup::set_complete_cut(core, Duration::from_millis(age_ms));
    }
    let last = match finish.deleted {
        _ if finish.is_stop => Some(Last::Stop),
        topics if topics.is_empty() => None,
        topics => Some(Last::Deletion(topics.into_iter().collect())),
    };
    backup::request(core, began, last)
}
