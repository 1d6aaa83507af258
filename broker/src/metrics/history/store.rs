//! The frames that a broker keeps, and the rule by which brokers copy them. No I/O.
//!
//! The active brokers form a ring, in the order of their ids. Each copies the frames of the two
//! before it. After a start, it also takes its own earlier frames back from the two after it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::{Buf, BufMut, Bytes};
use protocol_compat::ids::BrokerId;

use super::frame::Frame;

const PERIOD_MS: i64 = 30 * 60_000;
const COPIES: usize = 2;
/// This broker, its two sources, and two that were its sources before the ring changed.
const ORIGINS_MAX: usize = 5;
const FRAMES_MAX: usize = 361;
/// A response ends with the frame that reaches this size.
const RESPONSE_BYTES: usize = 1 << 20;

/// A request to `peer` for the frames of `origin` after a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Pull {
    pub(super) peer: BrokerId,
    origin: BrokerId,
    after_ms: i64,
}

impl Pull {
    pub(super) fn encode(self) -> Bytes {
        [&self.origin.0.to_be_bytes()[..], &self.after_ms.to_be_bytes()].concat().into()
    }
}

#[derive(Debug)]
pub(super) struct Store {
    own: BrokerId,
    /// By the broker that measured them, and by time.
    frames: BTreeMap<BrokerId, BTreeMap<i64, Frame>>,
    /// The time of the last frame from a peer, by peer and origin.
    cursors: BTreeMap<(BrokerId, BrokerId), i64>,
    /// The peers that have returned all of this broker's earlier frames.
    restored_from: BTreeSet<BrokerId>,
}

impl Store {
    pub(super) fn new(own: BrokerId) -> Self {
        Self {
            own,
            frames: BTreeMap::new(),
            cursors: BTreeMap::new(),
            restored_from: BTreeSet::new(),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (BrokerId, &Frame)> {
        self.frames.iter().flat_map(|(origin, all)| all.values().map(|frame| (*origin, frame)))
    }

    pub(super) fn own(&self) -> impl Iterator<Item = &Frame> {
        self.frames.get(&self.own).into_iter().flat_map(BTreeMap::values)
    }

    /// Adds a frame of this broker, whose time counts as the present.
    pub(super) fn push(&mut self, frame: Frame) {
        let now_ms = frame.at_ms();
        // The wall clock may have been set back.
        self.frames.entry(self.own).or_default().split_off(&now_ms);
        self.cursors.values_mut().for_each(|cursor| *cursor = now_ms.min(*cursor));
        self.insert(self.own, frame);
        for frames in self.frames.values_mut() {
            frames.retain(|at_ms, _| at_ms.abs_diff(now_ms) < PERIOD_MS.unsigned_abs());
        }
        self.frames.retain(|_, frames| !frames.is_empty());
    }

    fn insert(&mut self, origin: BrokerId, frame: Frame) {
        let frames = self.frames.entry(origin).or_default();
        frames.entry(frame.at_ms()).or_insert(frame);
        if frames.len() > FRAMES_MAX {
            frames.pop_first();
        }
        if self.frames.len() > ORIGINS_MAX {
            let others = self.frames.iter().filter(|(id, _)| ![self.own, origin].contains(id));
            let stalest = others.min_by_key(|(_, frames)| frames.keys().next_back().copied());
            if let Some(id) = stalest.map(|(id, _)| *id) {
                self.frames.remove(&id);
                self.cursors.retain(|(_, origin), _| *origin != id);
            }
        }
    }

    /// The requests of one round.
    pub(super) fn pulls(&mut self, active: &BTreeSet<BrokerId>) -> Vec<Pull> {
        // A peer that returns may have taken older frames back meanwhile.
        self.cursors.retain(|(peer, _), _| active.contains(peer));
        let after = active.range((Bound::Excluded(self.own), Bound::Unbounded));
        let ring = after.chain(active.range(..self.own)).copied();
        let sources = ring.clone().rev().take(COPIES).map(|peer| (peer, peer));
        let holders = ring.take(COPIES).filter(|peer| !self.restored_from.contains(peer));
        let pull = |(peer, origin)| Pull {
            peer,
            origin,
            after_ms: self.cursors.get(&(peer, origin)).copied().unwrap_or(0),
        };
        sources.chain(holders.map(|peer| (peer, self.own))).map(pull).collect()
    }

    /// The response to an encoded [`Pull`]: frames, each after its size.
    pub(super) fn respond(&self, mut request: &[u8]) -> Option<Bytes> {
        let (origin, after_ms) = (request.try_get_i32().ok()?, request.try_get_i64().ok()?);
        let newer = (Bound::Excluded(after_ms), Bound::Unbounded);
        let mut out = Vec::new();
        for (_, frame) in
            self.frames.get(&BrokerId(origin)).into_iter().flat_map(|it| it.range(newer))
        {
            out.put_u32(frame.bytes().len().try_into().ok()?);
            out.put_slice(frame.bytes());
            if out.len() >= RESPONSE_BYTES {
                break;
            }
        }
        Some(out.into())
    }

    pub(super) fn receive(&mut self, pull: Pull, mut response: &[u8]) {
        if pull.origin == self.own && response.len() < RESPONSE_BYTES {
            self.restored_from.insert(pull.peer);
        }
        while let Ok(size) = response.try_get_u32()
            && let Some((bytes, rest)) = response.split_at_checked(size as usize)
            && let Some(frame) = Frame::parse(bytes)
        {
            self.cursors.insert((pull.peer, pull.origin), frame.at_ms());
            self.insert(pull.origin, frame);
            response = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use rand_xoshiro::Xoshiro256PlusPlus;
    use rand_xoshiro::rand_core::{RngCore, SeedableRng};

    use super::super::frame::Details;
    use super::super::frame::tests::sample;
    use super::*;

    /// Brokers that take a frame and then copy, once in each round.
    #[derive(Default)]
    struct Ring {
        stores: BTreeMap<BrokerId, Store>,
        now_ms: i64,
        taken: BTreeSet<(BrokerId, i64)>,
    }

    impl Ring {
        fn round(&mut self) {
            self.now_ms += 5_000;
            let active = BTreeSet::from_iter(self.stores.keys().copied());
            for (id, store) in &mut self.stores {
                store.push(Frame::new(&sample(self.now_ms), None));
                self.taken.insert((*id, self.now_ms));
            }
            for id in &active {
                for pull in self.stores.get_mut(id).unwrap().pulls(&active) {
                    let response = self.stores[&pull.peer].respond(&pull.encode()).unwrap();
                    self.stores.get_mut(id).unwrap().receive(pull, &response);
                }
            }
        }

        fn kept(&self) -> BTreeSet<(BrokerId, i64)> {
            self.stores.values().flat_map(Store::all).map(|(id, it)| (id, it.at_ms())).collect()
        }
    }

    #[test]
    fn no_frame_is_lost_while_brokers_die_and_return_one_at_a_time() {
        for seed in 0..40 {
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            let mut below = |end: i32| (random.next_u32() % end.cast_unsigned()).cast_signed();
            let (mut ring, count) = (Ring::default(), 2 + below(6));
            ring.stores.extend((0..count).map(|id| (BrokerId(id), Store::new(BrokerId(id)))));
            while ring.now_ms < PERIOD_MS / 4 {
                (0..3).for_each(|_| ring.round());
                let victim = BrokerId(below(count));
                ring.stores.remove(&victim);
                (0..below(4)).for_each(|_| ring.round());
                assert_eq!(ring.kept(), ring.taken, "seed {seed}, without broker {victim}");
                ring.stores.insert(victim, Store::new(victim));
            }
        }
    }

    #[test]
    fn frames_origins_and_responses_are_bounded() {
        let (mut source, mut store) = (Store::new(BrokerId(1)), Store::new(BrokerId(0)));
        for step in 1..=400 {
            let lags = (0..2_000).map(|key| (key, 1.0)).collect();
            source.push(Frame::new(
                &sample(step * 5_000),
                Some(Details { lags, topics: Vec::new() }),
            ));
        }
        assert_eq!(source.own().count(), 360);
        let pull = Pull { peer: BrokerId(1), origin: BrokerId(1), after_ms: 0 };
        let response = source.respond(&pull.encode()).unwrap();
        assert!((RESPONSE_BYTES..RESPONSE_BYTES + 40_000).contains(&response.len()));
        (1..20).for_each(|id| store.receive(Pull { origin: BrokerId(id), ..pull }, &response));
        assert_eq!(store.frames.len(), ORIGINS_MAX);
    }
}
