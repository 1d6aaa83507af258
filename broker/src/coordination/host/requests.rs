//! Takes a request to the shard of its partition, on this core or on another.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use kelda_coordinator::group::consumer::TopicFilter;
use kelda_coordinator::group::{GroupRequest, GroupRequestBody, GroupResponse};
use kelda_coordinator::marker::Transactional;
use kelda_coordinator::topics::OFFSETS_TOPIC;
use kelda_coordinator::{Event, GroupShard, Token};
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;
use storage::mutation::Safeguard;
use tokio::sync::oneshot;

use super::{Host, Kind, shard_of};
use crate::coordination::transactions::{Entry, admit};
use crate::core::Core;
use crate::core::alarms::Alarm;
use crate::log_dirs::space::Need;
use crate::partition::Place;

/// The response to a request. It is small, so that the futures which await it are cheap to move.
#[must_use = "a request to another core is sent only when this is awaited"]
pub(crate) enum Pending<R = GroupResponse> {
    /// A shard of this core has the request.
    Submitted(oneshot::Receiver<R>),
    Later(Pin<Box<dyn Future<Output = R>>>),
}

impl<R: 'static> Pending<R> {
    pub(crate) fn ready(response: R) -> Self {
        Self::Later(Box::pin(std::future::ready(response)))
    }
}

impl<R> Future for Pending<R> {
    type Output = R;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
        match self.get_mut() {
            // Without a sender the coordinators are gone, and with them the core that runs this.
            Self::Submitted(receiver) if receiver.is_terminated() => Poll::Pending,
            Self::Submitted(receiver) => {
                ready!(Pin::new(receiver).poll(context)).map_or(Poll::Pending, Poll::Ready)
            }
            Self::Later(response) => response.as_mut().poll(context),
        }
    }
}

fn refuse<S: Kind>(request: S::Request, code: ErrorCode) -> Pending<S::Response> {
    Pending::ready(S::refuse(request, code))
}

/// Submits a request to its group's shard. Its regular expressions match only the topics in `filter`.
pub(crate) fn submit_to_group(
    core: &Rc<Core>,
    group: &str,
    request: GroupRequest,
    filter: Option<TopicFilter>,
) -> Pending {
    let needs_stable =
        matches!(&request.body, GroupRequestBody::OffsetFetch(it) if it.require_stable);
    match shard_of(core, group) {
        // The consumer would process records again from an outdated offset, even in transactions.
        Some(partition) if needs_stable && may_be_replaced(core, partition) => {
            refuse::<GroupShard>(request, ErrorCode::NotCoordinator)
        }
        Some(partition) => submit::<GroupShard>(core, partition, request, filter),
        None => refuse::<GroupShard>(request, ErrorCode::CoordinatorNotAvailable),
    }
}

/// Whether this broker is cut off, and another can lead this partition of the offsets topic.
fn may_be_replaced(core: &Core, partition: PartitionIndex) -> bool {
    core.shared.may_be_replaced()
        && core
            .image()
            .topics()
            .by_name(OFFSETS_TOPIC)
            .is_some_and(|topic| topic.partition(partition).is_some_and(|it| it.isr.len() > 1))
}

pub(super) fn submit<S: Kind>(
    core: &Rc<Core>,
    partition: PartitionIndex,
    request: S::Request,
    filter: Option<TopicFilter>,
) -> Pending<S::Response> {
    let Some(topic) = core.partitions.topic_by_name(S::TOPIC) else {
        return refuse::<S>(request, ErrorCode::CoordinatorNotAvailable);
    };
    match topic.place(partition) {
        Place::Online(_) => submit_here::<S>(core, partition, request, filter),
        Place::Remote(owner) => {
            let (core, refused) = (Rc::clone(core), request.clone());
            let run = move |core| async move {
                submit_here::<S>(&core, partition, request, filter).await
            };
            Pending::Later(Box::pin(async move {
                let response = core.on_core_async(owner, run).await;
                response.unwrap_or_else(|_| S::refuse(refused, ErrorCode::NotCoordinator))
            }))
        }
        Place::Opening => refuse::<S>(request, ErrorCode::CoordinatorLoadInProgress),
        Place::Absent | Place::NotLeader | Place::Following(_) | Place::Offline => {
            refuse::<S>(request, ErrorCode::NotCoordinator)
        }
    }
}

fn submit_here<S: Kind>(
    core: &Rc<Core>,
    partition: PartitionIndex,
    request: S::Request,
    filter: Option<TopicFilter>,
) -> Pending<S::Response> {
    // A request that arrives after a deadline must not overtake the timer.
    if core.alarms.is_due(Alarm::Coordinators, core.now()) {
        S::of(core).tick(core);
    }
    if core.shared.directories.is_any_low() && lacks_space::<S>(core, partition, &request) {
        // Unlike the other retriable errors, this one keeps the client at its coordinator.
        return refuse::<S>(request, ErrorCode::CoordinatorLoadInProgress);
    }
    let Some((who, entry)) = S::transaction(&request) else {
        return feed::<S>(core, partition, request, filter);
    };
    let core = Rc::clone(core);
    Pending::Later(Box::pin(async move {
        match admitted::<S>(&core, partition, &who, entry).await {
            // No other task runs between the admission and this.
            Ok(()) => {
                S::note_inputs(&core, partition, &request);
                let response = feed::<S>(&core, partition, request, filter).await;
                S::report_limit(&core, &response);
                response
            }
            Err(code) => S::refuse(request, code),
        }
    }))
}

#[cold]
fn lacks_space<S: Kind>(core: &Core, partition: PartitionIndex, request: &S::Request) -> bool {
    let place = core.partitions.topic_by_name(S::TOPIC).map(|topic| topic.place(partition));
    matches!(place, Some(Place::Online(it)) if !it.space.has_room(Need::Commit, 1))
        && S::of(core).read(partition, |shard| shard.is_commit(request)) == Some(true)
        && !Safeguard::CommitFloor.is_disabled()
}

fn feed<S: Kind>(
    core: &Rc<Core>,
    partition: PartitionIndex,
    request: S::Request,
    filter: Option<TopicFilter>,
) -> Pending<S::Response> {
    let coordinators = S::of(core);
    let token = Token(coordinators.tokens.get());
    coordinators.tokens.set(token.0 + 1);
    let (sender, receiver) = oneshot::channel();
    coordinators.waiting.borrow_mut().insert(token, sender);
    if let Some(filter) = filter {
        coordinators.filters.borrow_mut().insert(token, filter);
    }
    coordinators.feed(core, partition, Event::Request { token, request });
    Pending::Submitted(receiver)
}

/// Whether a producer may write in its transaction now.
async fn admitted<S: Kind>(
    core: &Rc<Core>,
    partition: PartitionIndex,
    who: &Transactional,
    entry: Entry,
) -> Result<(), ErrorCode> {
    let place = core.partitions.topic_by_name(S::TOPIC).map(|topic| topic.place(partition));
    let Some(Place::Online(partition)) = place else { return Err(ErrorCode::NotCoordinator) };
    // The marker that voids an admission may be the repetition of an earlier transaction's.
    while !admit(core, &partition, who, entry).await?.holds() {}
    Ok(())
}
