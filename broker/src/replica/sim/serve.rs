//! The leader's side of a simulated broker: sessions, long polls, reads, as [`crate::fetch`]'s shell has them.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use protocol_compat::ErrorCode;
use protocol_compat::hot::replication::{Fetched, FollowerAnswer, Wanted};
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use storage::log::{Log, ReadError};

use super::feed::{self, Request};
use super::node::{Event, Node, Out, World};
use super::{Planted, place};

/// How long a follower's request waits for records.
const WAIT_MS: u64 = 500;
/// Most bytes of one partition in an answer.
const ANSWER_BYTES: u32 = 600;

/// What a leader hears of a follower, by its link.
#[derive(Clone, Debug)]
pub(super) enum Heard {
    Fetch(Request),
    /// Where does a partition begin?
    Begin(usize, LeaderEpoch),
    /// So many requests were answered when this wait began.
    WaitIsOver(u64),
    Closed,
}

/// What a session knows of a partition: what was asked, and the positions that were told last.
type Known = (Wanted, Option<(Offset, Offset)>);

/// A follower's link.
#[derive(Default)]
pub(super) struct Served {
    run: BrokerEpoch,
    /// 0 where there is no session.
    session_id: i32,
    session_epoch: i32,
    known: BTreeMap<usize, Known>,
    /// A request waits for records.
    waits: bool,
    answered: u64,
}

impl Node {
    pub(super) fn serve(
        &mut self,
        follower: BrokerId,
        link: u64,
        heard: Heard,
        world: &mut World<'_>,
    ) {
        let key = (follower, link);
        match heard {
            Heard::Closed => drop(self.served.remove(&key)),
            Heard::Begin(at, epoch) => {
                let replica = &self.replicas[at];
                let is_leader =
                    if replica.leads() { Ok(()) } else { Err(ErrorCode::NotLeaderOrFollower) };
                let begins = is_leader
                    .and_then(|()| replica.check_epoch(Some(epoch)))
                    .map(|()| replica.log().log_start_offset());
                world.out.push(Out::Answer(follower, link, feed::Heard::Begins(link, at, begins)));
            }
            Heard::WaitIsOver(answered) => {
                if self.served.get(&key).is_some_and(|it| it.waits && it.answered == answered) {
                    self.answer(key, true, world);
                }
            }
            Heard::Fetch(request) => {
                // The next request ends the wait of the one before.
                if self.served.get(&key).is_some_and(|it| it.waits) {
                    self.answer(key, true, world);
                }
                let served = self.served.entry(key).or_default();
                served.run = request.epoch;
                if request.session_id == 0 {
                    served.known.clear();
                    // Now and then there is no room for a session.
                    served.session_id = i32::from(world.rng.below(8) > 0);
                    served.session_epoch = 1;
                } else if request.session_epoch == served.session_epoch {
                    served.session_epoch += 1;
                } else {
                    panic!("{follower} asks out of turn: {request:?}");
                }
                served.known.retain(|at, _| !request.forgotten.contains(at));
                for wanted in request.wanted {
                    served.known.insert(super::index(wanted.place), (wanted, None));
                }
                served.waits = true;
                let answered = served.answered;
                self.answer(key, false, world);
                if self.served.get(&key).is_some_and(|it| it.waits) {
                    let over = Event::Serve(follower, link, Heard::WaitIsOver(answered));
                    world.later(WAIT_MS, over);
                }
            }
        }
    }

    /// Requests that wait for records look again where there may be some.
    pub(super) fn wake_polls(&mut self, world: &mut World<'_>) {
        let mut grown = false;
        for at in 0..self.replicas.len() {
            let written = self.replicas[at].log().written();
            grown |= std::mem::replace(&mut self.told[at], written) < written;
        }
        if grown {
            let waiting: Vec<_> =
                self.served.iter().filter(|(_, it)| it.waits).map(|(key, _)| *key).collect();
            for key in waiting {
                self.answer(key, false, world);
            }
        }
    }

    /// Reads what a request asks for, and answers if there is anything or the wait `is_over`.
    fn answer(&mut self, key: (BrokerId, u64), is_over: bool, world: &mut World<'_>) {
        let Some(served) = self.served.get(&key) else { return };
        // A run that is not registered yet has no epoch.
        let run = (key.0, Some(served.run).filter(|run| run.0 >= 0));
        let wanted: Vec<_> = served.known.iter().map(|(at, (wanted, _))| (*at, *wanted)).collect();
        let reads: Vec<_> =
            wanted.into_iter().map(|(at, wanted)| self.read(at, &wanted, run, world)).collect();
        let has_news = |read: &Fetched| {
            read.error_code != ErrorCode::None
                || read.diverging_epoch.is_some()
                || !read.records.is_empty()
        };
        if !is_over && !reads.iter().any(has_news) {
            return;
        }
        let Some(served) = self.served.get_mut(&key) else { return };
        let is_full = served.session_epoch == 1;
        let mut partitions = Vec::new();
        for (read, (_, told)) in reads.into_iter().zip(served.known.values_mut()) {
            let now = Some((read.high_watermark, read.log_start_offset));
            let is_told = *told == now && !has_news(&read);
            let is_trouble = read.error_code != ErrorCode::None || read.diverging_epoch.is_some();
            *told = now.filter(|_| !is_trouble);
            if is_full || !is_told {
                partitions.push(read);
            }
        }
        (served.waits, served.answered) = (false, served.answered + 1);
        let session_id = served.session_id;
        let answer = FollowerAnswer { error_code: ErrorCode::None, session_id, partitions };
        world.out.push(Out::Answer(key.0, key.1, feed::Heard::Answer(key.1, answer)));
    }

    fn read(
        &mut self,
        at: usize,
        wanted: &Wanted,
        follower: (BrokerId, Option<BrokerEpoch>),
        world: &World<'_>,
    ) -> Fetched {
        let planted = world.rules.planted;
        let replica = &mut self.replicas[at];
        let mut read = Fetched {
            place: place(at),
            error_code: ErrorCode::None,
            high_watermark: replica.log().high_watermark(),
            log_start_offset: replica.log().log_start_offset(),
            diverging_epoch: None,
            records: Bytes::new(),
        };
        let checked = replica.check_epoch(Some(wanted.leader_epoch));
        let parted = checked.and_then(|()| match wanted.last_fetched_epoch {
            Some(epoch) if planted != Planted::KeepsItsEnd => {
                replica.parts_from(epoch, wanted.fetch_offset)
            }
            _ => Ok(None),
        });
        match parted {
            Ok(None) => {}
            Ok(parted) => {
                read.diverging_epoch = parted;
                return read;
            }
            Err(code) => {
                read.error_code = code;
                return read;
            }
        }
        let end = replica.log().written();
        match bytes(replica.log_mut(), wanted.fetch_offset, end, ANSWER_BYTES) {
            Ok(_) if planted == Planted::RefusesWhatIsStaged && wanted.fetch_offset > end => {
                read.error_code = ErrorCode::OffsetOutOfRange;
                return read;
            }
            Ok(records) => read.records = records,
            Err(error) => {
                read.error_code = error.code();
                return read;
            }
        }
        if let Err(code) =
            self.fetched(at, follower, (wanted.log_start_offset, wanted.fetch_offset))
        {
            (read.error_code, read.records) = (code, Bytes::new());
        }
        read
    }
}

/// The bytes of a log from an offset on.
pub(super) fn bytes(
    log: &mut Log,
    from: Offset,
    end: Offset,
    max_bytes: u32,
) -> Result<Bytes, ReadError> {
    let slice = loop {
        match log.read(from, max_bytes, end, true) {
            Err(ReadError::Cold(cold)) => cold.warm().expect("the disk works"),
            read => break read?,
        }
    };
    let mut bytes = BytesMut::zeroed(slice.len as usize);
    let read = slice.file.read_at(&mut bytes, slice.pos).expect("the disk works");
    bytes.truncate(read);
    Ok(bytes.freeze())
}
