//! `kelda broker maintenance`: moves leadership off a broker, and back.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Instant;

use controller::facts::Scope;
use controller::maintenance::MAINTENANCE;
use controller::racks::{MIN_INSYNC_RACKS, MinRacks, Zone};
use controller::ranking::Minimum;
use kelda_balance::{Cluster, ELECTIONS_MAX, Handover, Partition, Place, State, handover};
use kelda_client::CliError;
use kelda_client::admin::partition_name;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::connect::RETRY;
use protocol_compat::ids::BrokerId;
use serde_json::json;

use super::Mode;
use super::print::{Report, place_objects};
use super::progress::Bars;
use super::session::{Session, TopicIds, topic_configs, topics, unknown_broker};
use crate::consent::Consent;
use crate::counted;

const MIN_ISR: &str = "min.insync.replicas";

/// What the stop of a broker would do to the cluster as it is now.
struct Plan {
    id: i32,
    state: State,
    handover: Handover,
    /// The start of the error message.
    refusal: String,
}

impl Plan {
    /// With `counts_excluded`, a follower that will rejoin the ISR on need counts as a member.
    fn read(session: &mut Session, id: i32, counts_excluded: bool) -> Result<Self, CliError> {
        let mut facts = session.facts()?;
        facts.0.retain(|it| counts_excluded || !matches!(it.2, Scope::SeenBy(_)));
        let cluster = session.snapshot()?.cluster;
        let state = cluster.brokers.get(&id).ok_or_else(|| unknown_broker(id))?.state;
        let configs = session
            .persist(|it| Ok(topic_configs(it, topics(&cluster), &[MIN_ISR, MIN_INSYNC_RACKS])?))?;
        let min_isr = |topic: &str| configs.get(topic)?.get(MIN_ISR)?.value.as_ref()?.parse().ok();
        let min_racks =
            |topic: &str| configs.get(topic)?.get(MIN_INSYNC_RACKS)?.value.as_ref()?.parse().ok();
        let ids = |ids: &[i32]| Vec::from_iter(ids.iter().copied().map(BrokerId));
        let zone = |id: BrokerId| Some(Zone::new(id, cluster.brokers.get(&id.0)?.rack.as_deref()));
        let minimum = |topic: &str, partition: &Partition| {
            let (replicas, adding) = (ids(&partition.replicas), ids(&partition.adding));
            let racks = MinRacks::new(min_racks(topic).unwrap_or(1), (&replicas, &adding), zone);
            Minimum { replicas: replicas.len().min(min_isr(topic).unwrap_or(1)), racks }
        };
        Ok(Self {
            id,
            state,
            handover: handover(&cluster, id, &facts, minimum),
            refusal: refusal(&cluster, id),
        })
    }

    /// The partitions that would reject clients while the broker is stopped.
    fn endangered(&self) -> BTreeSet<&Place> {
        self.handover.blocked.iter().map(|it| &it.place).collect()
    }

    /// Fails if a partition is endangered.
    fn check(&self, report: &mut Report) -> Result<(), CliError> {
        report.refuse(&self.handover.blocked, &self.refusal)
    }

    fn preview(&self) -> Preview {
        let (id, endangered) = (self.id, self.endangered());
        let preview = Preview::new(&id.to_string()).depends_on(&endangered);
        let Some(first) = endangered.first() else { return preview };
        let text = format!(
            "While broker {id} is stopped, {} will be offline or reject writes, including {}.",
            counted(endangered.len(), "partition"),
            partition_name(first)
        );
        preview.say(Weight::Caution, text)
    }
}

pub(super) fn run(
    session: &mut Session,
    id: i32,
    mode: &Mode,
    is_forced: bool,
    report: &mut Report,
) -> Result<(), CliError> {
    let consent = mode.consent();
    if mode.cancel {
        return leave(session, id, consent, report);
    }
    let plan = Plan::read(session, id, true)?;
    if is_forced {
        report.blocked(&plan.handover.blocked);
    } else {
        plan.check(report)?;
    }
    let (state, elections) = (plan.state.name(), &plan.handover.elections);
    let count = counted(elections.len(), "partition");
    let object = json!({"id": id, "state": state, "elections": place_objects(elections)});
    report.fact(
        "plan",
        object,
        &format!("Plan: move the leadership of {count} off broker {id} ({state})."),
    );
    let Plan { state: before, refusal, .. } =
        consent.confirm_plan(plan, || Plan::read(session, id, true), Plan::preview)?;
    if !consent.is_dry_run() || mode.plans.names_dry_run() {
        session.configure(id, MAINTENANCE, Some("true"), consent)??;
    }
    if consent.is_dry_run() {
        report.note("Add --execute to carry out this plan.");
        return Ok(());
    }
    // Excluded followers rejoin now. Someone else may have put another broker into maintenance too.
    let (began, mut plan) = (Instant::now(), Plan::read(session, id, false)?);
    let may_pass = |it: &Plan| !is_forced && !it.endangered().is_empty() && it.refusal == refusal;
    while may_pass(&plan) && began.elapsed() < session.patience {
        sleep(RETRY);
        plan = Plan::read(session, id, false)?;
    }
    if !is_forced && !plan.endangered().is_empty() {
        if !matches!(before, State::Maintenance { .. }) {
            session.configure(id, MAINTENANCE, None, consent)??;
        }
        plan.check(report)?;
    }
    let elections = plan.handover.elections;
    let kept = elect(session, elections, |partition| partition.leader != Some(id))?;
    if kept > 0 {
        return Err(CliError::TimedOut(format!(
            "broker {id} still leads {}: either their followers left the ISR, or the active \
             controller is not Kelda and ignores maintenance mode",
            counted(kept, "partition")
        )));
    }
    let text =
        format!("Broker {id} is in maintenance mode, also after a restart. --cancel ends it.");
    report.fact("maintenance", json!(true), &text);
    Ok(())
}

/// Names the other brokers in maintenance mode, because they count as stopped despite full ISRs.
fn refusal(cluster: &Cluster, id: i32) -> String {
    let others = cluster.brokers.iter().filter(|(other, _)| **other != id);
    let others = others.filter(|(_, it)| matches!(it.state, State::Maintenance { .. }));
    let others: Vec<_> = others.map(|(other, _)| other.to_string()).collect();
    let cause = match &others[..] {
        [] => String::new(),
        [other] => format!(" while broker {other} is in maintenance mode"),
        others => format!(" while brokers {} are in maintenance mode", others.join(", ")),
    };
    format!("broker {id} cannot stop safely{cause} (--force overrides this)")
}

/// Leaving is always safe, so topics that the caller may not describe are no obstacle.
fn leave(
    session: &mut Session,
    id: i32,
    consent: Consent,
    report: &mut Report,
) -> Result<(), CliError> {
    let brokers = session.persist(|admin| Ok(admin.brokers()?))?;
    let broker = brokers.iter().find(|it| it.id == id).ok_or_else(|| unknown_broker(id))?;
    session.configure(id, MAINTENANCE, None, consent)??;
    let partitions = session.observe(BTreeSet::new(), &mut TopicIds::new())?;
    let preferred = partitions.iter().filter(|(_, it)| it.replicas.first() == Some(&id));
    let (ready, behind): (Vec<_>, Vec<_>) = preferred.partition(|(_, it)| it.isr.contains(&id));
    if consent.is_dry_run() {
        let led_by_others = ready.iter().filter(|(_, it)| it.leader != Some(id));
        let places = Vec::from_iter(led_by_others.map(|(place, _)| (*place).clone()));
        let text = format!(
            "Would end the maintenance mode of broker {id}, and return the leadership of {}.",
            counted(places.len(), "partition")
        );
        report.fact("would_elect", place_objects(&places), &text);
        return Ok(());
    }
    let places = ready.into_iter().map(|(place, _)| place.clone()).collect();
    let waiting = behind.len() + elect(session, places, |partition| partition.leader == Some(id))?;
    report.fact("maintenance", json!(false), &format!("Broker {id} has left maintenance mode."));
    if waiting > 0 {
        let waiting = counted(waiting, "partition");
        report.note(&format!(
            "It cannot lead {waiting} yet. Run this command again once it is in sync, or wait for \
             the automatic leader rebalance."
        ));
    }
    // A broker that is down cannot lead anyway.
    let log_dirs = (!broker.is_fenced).then(|| session.admin.log_dirs(broker).ok()).flatten();
    let replicas = log_dirs.iter().flatten().flat_map(|directory| &directory.replicas);
    let hidden = replicas.filter(|replica| !partitions.contains_key(&replica.place)).count();
    if hidden > 0 {
        report.note(&format!(
            "The automatic leader rebalance covers the {} whose topics you may not describe.",
            counted(hidden, "partition")
        ));
    }
    Ok(())
}

/// Runs elections, a batch at a time, until each partition is done or none has succeeded for the
/// timeout. Returns the number of partitions that are not done.
fn elect(
    session: &mut Session,
    mut places: Vec<Place>,
    is_done: impl Fn(&Partition) -> bool,
) -> Result<usize, CliError> {
    let total = places.len();
    let (mut bars, mut advanced) = (Bars::new("Leaders", total, 0), Instant::now());
    while !places.is_empty() && advanced.elapsed() < session.patience {
        let mut batch: Vec<_> = places.drain(..places.len().min(ELECTIONS_MAX)).collect();
        session.elect(&batch)?;
        sleep(RETRY);
        let partitions = session.observe(
            batch.iter().map(|(topic, _)| topic.as_str()).collect(),
            &mut TopicIds::new(),
        )?;
        let requested = batch.len();
        batch.retain(|place| partitions.get(place).is_some_and(|partition| !is_done(partition)));
        if batch.len() < requested {
            advanced = Instant::now();
        }
        places.append(&mut batch);
        bars.advance(total - places.len(), 0);
    }
    Ok(places.len())
}
