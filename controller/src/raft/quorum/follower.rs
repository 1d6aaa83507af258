//! The follower: fetches from the leader, and notices when there is none.

use protocol_compat::ids::{BrokerId, Offset};

use super::messages::{Answer, Batches, Fetch, LogEnd, Request, RequestId};
use super::{Action, LogEnds, Out, Quorum, Role, Timeouts};

/// Tries that find nobody before the leader counts as gone. The first may be a connection that was only cut.
const MISSES_MAX: u32 = 2;
/// The most unsynced records that an observer accepts. This bounds memory when its disk hangs.
const OBSERVER_UNSYNCED_MAX: i64 = 100_000;
/// The number of keep-alive fetches during one sync, four per fetch timeout.
const KEEP_ALIVES_MAX: u32 = 40;

#[derive(Debug)]
pub(super) struct Follower {
    pub(super) leader: BrokerId,
    /// Whether the leader has answered it: then it wants no other.
    pub(super) has_fetched: bool,
    /// Whether it has all that was committed when the leader spoke last.
    pub(super) has_all: bool,
    pub(super) heard_at: u64,
    asking: Asking,
    misses: u32,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Asking {
    /// Asks at this time.
    At(u64),
    /// Waits for an answer.
    For(RequestId),
    /// Waits for its own disk: a request is its word for all before.
    /// Meanwhile the follower fetches at its durable end, so that the leader keeps its majority.
    Synced { keep_alive_at: u64, sent: u32 },
}

impl Follower {
    pub(super) fn next_deadline(&self, timeouts: &Timeouts) -> u64 {
        let silence = self.heard_at + timeouts.fetch_ms;
        match self.asking {
            Asking::At(at) => at.min(silence),
            Asking::For(_) => silence,
            Asking::Synced { keep_alive_at, .. } => keep_alive_at,
        }
    }
}

impl Quorum {
    pub(super) fn follow(&mut self, now: u64, leader: BrokerId, out: &mut Out) {
        if self.survey.is_some() {
            return;
        }
        self.fruitless = 0;
        self.role = Role::Follower(Follower {
            leader,
            has_fetched: false,
            has_all: false,
            heard_at: now,
            asking: Asking::At(now),
            misses: 0,
        });
        self.tick_follower(now, out);
    }

    pub(super) fn tick_follower(&mut self, now: u64, out: &mut Out) {
        let Role::Follower(follower) = &mut self.role else { return };
        let leader = follower.leader;
        if let Asking::Synced { keep_alive_at, sent } = &mut follower.asking {
            if now >= *keep_alive_at {
                *sent += 1;
                *keep_alive_at = if *sent < KEEP_ALIVES_MAX {
                    now + self.timeouts.fetch_ms / 4
                } else {
                    u64::MAX
                };
                self.send_fetch(leader, self.log.prefix(self.flushed), out);
            }
            return;
        }
        if now >= follower.heard_at + self.timeouts.fetch_ms {
            self.was_silent = true;
            return self.look_for_leader(now, out);
        }
        if let Asking::At(at) = follower.asking
            && now >= at
        {
            self.ask(now, leader, out);
        }
    }

    fn ask(&mut self, now: u64, leader: BrokerId, out: &mut Out) {
        let may_be_counted = self.may_vote || self.awaits_removal;
        let unsynced_max = if may_be_counted { 0 } else { OBSERVER_UNSYNCED_MAX };
        if self.log.last().offset.0 - self.flushed.0 > unsynced_max
            && let Role::Follower(follower) = &mut self.role
        {
            let keep_alive_at = now + self.timeouts.fetch_ms / 16;
            follower.asking = Asking::Synced { keep_alive_at, sent: 0 };
            return out.push(Action::Sync);
        }
        let id = self.send_fetch(leader, self.log.last(), out);
        self.wait_for(id);
    }

    fn send_fetch(&mut self, leader: BrokerId, end: LogEnd, out: &mut Out) -> RequestId {
        let id = self.new_id();
        let fetch = Fetch {
            replica: self.me,
            epoch: self.epoch,
            end,
            high_watermark: self.high_watermark,
            wait_ms: self.timeouts.fetch_ms / 4,
        };
        out.push(Action::Send { id, to: leader, request: Request::Fetch(fetch) });
        id
    }

    /// Goes on once all that it has is on its disk.
    pub(super) fn ask_after_sync(&mut self, now: u64, out: &mut Out) {
        if let Role::Follower(follower) = &mut self.role
            && matches!(follower.asking, Asking::Synced { .. })
            && self.flushed >= self.log.last().offset
        {
            // The leader was not silent meanwhile.
            follower.heard_at = now;
            let leader = follower.leader;
            self.ask(now, leader, out);
        }
    }

    fn wait_for(&mut self, id: RequestId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.asking = Asking::For(id);
        }
    }

    /// Without a vote: any voter may know who leads.
    pub(super) fn ask_for_leader(&mut self, now: u64, out: &mut Out) {
        let mut known = self.other_voters();
        known.extend(self.known.iter().filter(|id| **id != self.me.id));
        let count = u64::try_from(known.len()).unwrap_or(0);
        if count > 0 {
            let at = usize::try_from(self.chance(count - 1)).unwrap_or(0);
            self.send_fetch(known[at], self.log.prefix(self.flushed), out);
        }
        self.role = Role::Unattached { until: now + self.timeouts.retry_ms * 5 };
    }

    /// A voter that was away may know only voters that have been replaced since.
    pub(super) fn ask_bootstrap_server(&mut self, out: &mut Out) {
        let servers: Vec<_> = self.known.iter().copied().filter(|id| id.0 < 0).collect();
        if let Some(last) = servers.len().checked_sub(1).filter(|_| self.voters.len() > 1) {
            let at = usize::try_from(self.chance(last as u64)).unwrap_or(0);
            self.send_fetch(servers[at], self.log.prefix(self.flushed), out);
        }
    }

    /// The leader cannot be reached.
    pub(super) fn miss_leader(&mut self, now: u64, id: RequestId, out: &mut Out) {
        let retry_at = now + self.timeouts.retry_ms;
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.asking != Asking::For(id) {
            return;
        }
        follower.misses += 1;
        follower.asking = Asking::At(retry_at);
        if follower.misses >= MISSES_MAX {
            self.was_silent = false;
            // Others notice at the same moment: who begins is left to chance.
            let wait = self.chance(2 * self.timeouts.retry_ms);
            self.role = Role::Unattached { until: now + wait };
            self.tick(now, out);
        }
    }

    pub(super) fn take_fetched(&mut self, now: u64, id: RequestId, answer: Answer, out: &mut Out) {
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.asking != Asking::For(id) {
            let is_keep_alive = matches!(follower.asking, Asking::Synced { .. });
            if is_keep_alive && !matches!(answer, Answer::Refused(_)) {
                follower.heard_at = now;
            }
            return;
        }
        let leader = follower.leader;
        follower.misses = 0;
        if matches!(answer, Answer::Refused(_)) {
            follower.asking = Asking::At(now + self.timeouts.retry_ms);
            return;
        }
        (follower.heard_at, follower.has_fetched) = (now, true);
        match answer {
            Answer::Records { batches, high_watermark } => {
                self.append(batches, out);
                let end = self.log.last().offset;
                if let Role::Follower(follower) = &mut self.role {
                    follower.has_all = high_watermark <= end;
                }
                self.commit(high_watermark.min(end), out);
            }
            Answer::Diverging(end) => self.cut(self.log.cut_at(end), out),
            Answer::Snapshot(snapshot) => return self.ask_for_piece(leader, snapshot, 0, out),
            Answer::Piece { snapshot, size, position, bytes } => {
                let next = position.saturating_add(bytes.len() as u64);
                let is_last = next >= size;
                out.push(Action::Keep { snapshot, position, bytes, is_last });
                if !is_last {
                    return self.ask_for_piece(leader, snapshot, next, out);
                }
                // The shell tells what it has.
                self.log = LogEnds::new(snapshot, Vec::new(), Some(snapshot));
                self.flushed = Offset(0);
                self.commit(snapshot.offset, out);
            }
            Answer::Refused(_) | Answer::Vote { .. } | Answer::Heard => {}
        }
        self.ask(now, leader, out);
    }

    fn ask_for_piece(&mut self, leader: BrokerId, snapshot: LogEnd, position: u64, out: &mut Out) {
        let id = self.new_id();
        let (replica, epoch) = (self.me, self.epoch);
        let request = Request::FetchSnapshot { replica, epoch, snapshot, position };
        out.push(Action::Send { id, to: leader, request });
        self.wait_for(id);
    }

    /// Takes what follows its own log.
    fn append(&mut self, batches: Batches, out: &mut Out) {
        let last = self.log.last();
        let ends = [last].into_iter().chain(batches.ends.iter().copied());
        let rises = ends.is_sorted_by(|a, b| a.offset < b.offset && a.epoch <= b.epoch);
        let is_past = batches.ends.last().is_some_and(|end| end.epoch <= self.epoch);
        if batches.base != last.offset || !rises || !is_past {
            return;
        }
        batches.ends.iter().for_each(|end| self.log.append(*end));
        out.push(Action::Append(batches.bytes));
    }

    fn commit(&mut self, offset: Offset, out: &mut Out) {
        if offset > self.high_watermark {
            self.high_watermark = offset;
            out.push(Action::Commit(offset));
        }
    }

    /// Drops what the leader does not have.
    fn cut(&mut self, offset: Offset, out: &mut Out) {
        if offset < self.high_watermark {
            out.push(Action::Halt(format!(
                "the leader of epoch {} lacks records from offset {offset} on, and all before {} are committed. If the quorum was restored or repaired, move __cluster_metadata-0 out of the log directory and start this node again",
                self.epoch, self.high_watermark
            )));
            return;
        }
        self.log.truncate(offset);
        self.flushed = self.flushed.min(offset);
        out.push(Action::Truncate(offset));
    }
}
