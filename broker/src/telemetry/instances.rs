//! When a client may ask what to push, and when it may push: once each interval, and at once where it was told to ask again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::compression::Codec;
use protocol_compat::ids::Uuid;

use super::subscriptions::{Client, Plan, Subscriptions};

/// Clients that are remembered.
const INSTANCES_MAX: usize = 16_384;
/// A client is forgotten when it was silent for three intervals, but not sooner.
const SILENT_MIN: Duration = Duration::from_secs(60);
/// Ids that name nobody.
const RESERVED: [Uuid; 2] = [Uuid::nil(), Uuid::from_u128(1)];

/// How long what a client has told stands.
#[must_use]
pub(crate) fn patience(interval: Duration) -> Duration {
    (interval * 3).max(SILENT_MIN)
}

/// A push before its contents are looked at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Push {
    /// Who pushes.
    pub instance: Uuid,
    /// The plan that it follows.
    pub plan: i32,
    /// Whether it is the last.
    pub is_last: bool,
    /// Number of the codec.
    pub codec: i8,
    /// Size of what is pushed.
    pub bytes: usize,
}

/// A push that may be kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Accepted {
    /// How it is compressed.
    pub codec: Codec,
    /// How long it stands.
    pub for_time: Duration,
    /// Whether a subscription asks this client for metrics. Others are discarded (KAFKA-21711).
    pub is_requested: bool,
}

#[derive(Debug)]
struct Instance {
    /// The subscriptions that the plan was made of.
    generation: u64,
    plan: Plan,
    seen: Instant,
    asked: Option<Instant>,
    pushed: Option<Instant>,
    /// It has asked and not pushed since.
    may_push: bool,
    /// It was told that its plan, or its codec, is not right.
    may_ask: bool,
    has_ended: bool,
}

/// The clients that have asked or pushed.
#[derive(Debug, Default)]
pub(crate) struct Instances {
    subscriptions: Subscriptions,
    generation: u64,
    all: HashMap<Uuid, Instance>,
}

impl Instances {
    /// Other subscriptions count from now on.
    pub(crate) fn subscribe(&mut self, subscriptions: Subscriptions) {
        self.subscriptions = subscriptions;
        self.generation += 1;
    }

    /// How many there are.
    pub(crate) fn count(&mut self, now: Instant) -> usize {
        self.forget_silent(now);
        self.all.len()
    }

    fn forget_silent(&mut self, now: Instant) {
        self.all.retain(|_, it| now < it.seen + patience(it.plan.interval));
    }

    fn instance(&mut self, client: &Client<'_>, id: Uuid, now: Instant) -> &mut Instance {
        if self.all.len() >= INSTANCES_MAX && !self.all.contains_key(&id) {
            self.forget_silent(now);
            if self.all.len() >= INSTANCES_MAX {
                // A quarter at once, so that the next ones cost nothing.
                let mut seen: Vec<_> = self.all.values().map(|it| it.seen).collect();
                let (_, oldest, _) = seen.select_nth_unstable(INSTANCES_MAX / 4);
                let oldest = *oldest;
                self.all.retain(|_, it| it.seen > oldest);
            }
        }
        let (subscriptions, generation) = (&self.subscriptions, self.generation);
        let instance = self.all.entry(id).or_insert_with(|| Instance {
            generation,
            plan: subscriptions.plan(client, id),
            seen: now,
            asked: None,
            pushed: None,
            may_push: true,
            may_ask: true,
            has_ended: false,
        });
        if instance.generation != generation {
            instance.generation = generation;
            instance.plan = subscriptions.plan(client, id);
        }
        instance.seen = now;
        instance
    }

    /// A client asks what to push; without an id it gets one.
    ///
    /// # Errors
    /// It asks too often.
    pub(crate) fn ask(
        &mut self,
        client: &Client<'_>,
        id: Uuid,
        now: Instant,
    ) -> Result<Plan, ErrorCode> {
        let id = if RESERVED.contains(&id) { Uuid::new_v4() } else { id };
        let instance = self.instance(client, id, now);
        let last = instance.asked.max(instance.pushed);
        if !instance.may_ask && last.is_some_and(|last| now < last + instance.plan.interval) {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        instance.asked = Some(now);
        instance.may_push = true;
        instance.may_ask = false;
        Ok(instance.plan.clone())
    }

    /// A client pushes.
    ///
    /// # Errors
    /// Why nothing of it is taken.
    pub(crate) fn push(
        &mut self,
        client: &Client<'_>,
        push: &Push,
        bytes_max: usize,
        now: Instant,
    ) -> Result<Accepted, ErrorCode> {
        if RESERVED.contains(&push.instance) {
            return Err(ErrorCode::InvalidRequest);
        }
        let instance = self.instance(client, push.instance, now);
        if instance.has_ended {
            return Err(ErrorCode::InvalidRequest);
        }
        instance.has_ended = push.is_last;
        let is_early = instance.pushed.is_some_and(|last| now < last + instance.plan.interval);
        if is_early && !instance.may_push && !push.is_last {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        instance.pushed = Some(now);
        instance.may_push = false;
        if push.plan != instance.plan.id {
            instance.may_ask = true;
            return Err(ErrorCode::UnknownSubscriptionId);
        }
        let Some(codec) = u8::try_from(push.codec).ok().and_then(Codec::from_id) else {
            instance.may_ask = true;
            return Err(ErrorCode::UnsupportedCompressionType);
        };
        if push.bytes > bytes_max {
            return Err(ErrorCode::TelemetryTooLarge);
        }
        let is_requested = !instance.plan.metrics.is_empty();
        Ok(Accepted { codec, for_time: patience(instance.plan.interval), is_requested })
    }
}

#[cfg(test)]
mod tests {
    use super::super::subscriptions::tests::{client, subscriptions};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn instances(interval_ms: &str) -> Instances {
        let mut instances = Instances::default();
        instances.subscribe(subscriptions(&[&[("metrics", "a"), ("interval.ms", interval_ms)]]));
        instances
    }

    fn push(plan: &Plan) -> Push {
        Push { instance: plan.instance, plan: plan.id, is_last: false, codec: 0, bytes: 10 }
    }

    #[test]
    fn once_each_interval() {
        let (mut instances, start, client) = (instances("1000"), Instant::now(), client("a"));
        let plan = instances.ask(&client, Uuid::nil(), start).expect("a new client");
        let mut told = |push: Push, at: Duration| {
            instances.push(&client, &push, 100, start + at).err().map(|code| code as i16)
        };
        assert_eq!(told(push(&plan), Duration::ZERO), None, "at once after it has asked");
        assert_eq!(told(push(&plan), SECOND / 2), Some(89));
        assert_eq!(told(push(&plan), SECOND), None);
        assert_eq!(told(Push { codec: 9, ..push(&plan) }, SECOND * 2), Some(76));
        assert_eq!(told(Push { bytes: 101, ..push(&plan) }, SECOND * 3), Some(118));
        assert_eq!(told(Push { is_last: true, ..push(&plan) }, SECOND * 3), None, "the last one");
        assert_eq!(told(push(&plan), SECOND * 9), Some(42), "it has said goodbye");
        assert_eq!(told(Push { instance: Uuid::nil(), ..push(&plan) }, SECOND), Some(42));
    }

    #[test]
    fn metrics_are_kept_only_under_a_subscription() {
        for (mut instances, expected) in [(Instances::default(), false), (instances("1000"), true)]
        {
            let (now, client) = (Instant::now(), client("a"));
            let plan = instances.ask(&client, Uuid::nil(), now).expect("a new client");
            let accepted = instances.push(&client, &push(&plan), 100, now).expect("accepted");
            assert_eq!(accepted.is_requested, expected);
        }
    }

    #[test]
    fn other_subscriptions_are_asked_for_at_once() {
        let (mut instances, start, client) = (instances("1000"), Instant::now(), client("a"));
        let old = instances.ask(&client, Uuid::nil(), start).expect("a new client");
        assert_eq!(
            instances.ask(&client, old.instance, start),
            Err(ErrorCode::ThrottlingQuotaExceeded)
        );
        instances.subscribe(subscriptions(&[&[("metrics", "b")]]));
        let told = instances.push(&client, &push(&old), 100, start);
        assert_eq!(told, Err(ErrorCode::UnknownSubscriptionId));
        let new = instances.ask(&client, old.instance, start).expect("it was told to");
        assert_ne!(new.id, old.id);
        assert!(instances.push(&client, &push(&new), 100, start).is_ok());
    }

    #[test]
    fn only_so_many_are_remembered() {
        let (mut instances, start, client) = (instances("1000"), Instant::now(), client("a"));
        for at in 0..u128::try_from(INSTANCES_MAX).expect("small") + 1 {
            let millis = Duration::from_millis(u64::try_from(at).expect("small"));
            let asked = instances.ask(&client, Uuid::from_u128(at + 2), start + millis);
            asked.expect("a new client");
        }
        let count = instances.count(start + Duration::from_millis(16_384));
        assert!((INSTANCES_MAX / 2..INSTANCES_MAX).contains(&count), "{count}");
        assert_eq!(instances.count(start + Duration::from_secs(100)), 0);
    }
}
