//! `kelda broker decommission`: cordon, move the replicas, remove the voter, unregister.

use controller::maintenance::MAINTENANCE;
use kafka_protocol::messages::{BrokerId, UnregisterBrokerRequest};
use kelda_balance::RATES;
use kelda_client::CliError;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::admin::{self, partition_name};
use kelda_client::connect::Failure;
use kelda_client::refusal::{Refusal, check};
use kelda_config::cordon::{ALL, CORDONED_LOG_DIRS};
use protocol_compat::ErrorCode;
use serde_json::json;

use super::mover::{Mover, Proposal};
use super::print::Report;
use super::session::{Session, unknown_broker};
use super::voters::{self, Voters};
use super::{Limits, Mode};
use crate::consent::Consent;
use crate::counted;

pub(super) fn run(
    session: &mut Session,
    ids: &[i32],
    mode: &Mode,
    limits: &Limits,
    report: &mut Report,
) -> Result<(), CliError> {
    let mut mover = Mover::new(session, limits, ids);
    let proposal = mover.propose()?;
    let is_known = |id: &i32| proposal.snapshot.cluster.brokers.contains_key(id);
    let (known, unknown): (Vec<i32>, Vec<i32>) = ids.iter().copied().partition(is_known);
    if let ([], [id, ..]) = (&known[..], &unknown[..]) {
        return Err(unknown_broker(*id));
    }
    for id in unknown {
        report.note(&format!("Broker {id} is not registered and holds no replicas."));
    }
    let (ids, consent) = (&known[..], mode.consent());
    if mode.cancel {
        ids.iter().try_for_each(|id| cordon(mover.session, *id, false, consent, report))?;
        return mover.cancel(consent, report);
    }
    let voters = check_plan(mover.session, &proposal, ids, report)?;
    report.plan(&proposal);
    voters.describe(report);
    let replan = || {
        let proposal = mover.propose()?;
        Ok((check_plan(mover.session, &proposal, ids, report)?, proposal))
    };
    let (_, proposal) =
        consent.confirm_plan((voters, proposal), replan, |(voters, proposal)| {
            voters.warn(preview(proposal, ids))
        })?;
    if !consent.is_dry_run() || mode.plans.names_dry_run() {
        ids.iter().try_for_each(|id| cordon(mover.session, *id, true, consent, report))?;
    }
    if consent.is_dry_run() {
        report.note("Add --execute to carry out this plan.");
        return Ok(());
    }

    let cluster = mover.execute(proposal, report)?.snapshot.cluster;
    for id in ids {
        if let Some((place, _)) = cluster.partitions.iter().find(|it| it.1.replicas.contains(id)) {
            return Err(CliError::Failed(format!(
                "another reassignment is still moving {} off broker {id}; run this command again \
                 when it has completed",
                partition_name(place)
            )));
        }
        session.persist(|admin| confirm_empty(admin, *id))?;
    }
    // Voters may have failed while the replicas moved.
    let voters = voters::plan(session, ids, "decommission")?;
    voters.remove(session, report)?;
    ids.iter().try_for_each(|id| unregister(session, *id, voters.keeps(*id), report))
}

/// Fails if the brokers cannot leave. Returns those of them that are voters.
fn check_plan(
    session: &mut Session,
    proposal: &Proposal,
    ids: &[i32],
    report: &mut Report,
) -> Result<Voters, CliError> {
    report.refuse(&proposal.plan.blocked, "cannot decommission")?;
    if proposal.snapshot.cluster.brokers.len() == ids.len() {
        return Err(CliError::Failed("cannot decommission: no broker would remain".to_owned()));
    }
    voters::plan(session, ids, "decommission")
}

/// The destinations follow the sizes, which keep changing, so they are not part of the confirmed
/// state.
fn preview(proposal: &Proposal, ids: &[i32]) -> Preview {
    let cluster = &proposal.snapshot.cluster;
    let states = Vec::from_iter(cluster.brokers.iter().map(|(id, it)| (id, it.state)));
    ids.iter().fold(Preview::new("decommission").depends_on(states), |preview, id| {
        let held = cluster.partitions.iter().filter(|(_, it)| it.replicas.contains(id));
        let held = Vec::from_iter(held.map(|(place, _)| place));
        let text = format!(
            "Broker {id} hands over {}, and is unregistered if it has stopped.",
            counted(held.len(), "replica")
        );
        preview.depends_on(held).say(Weight::Caution, text)
    })
}

/// Cordons or uncordons all log directories of a broker. Where the cluster cannot, maintenance mode
/// takes its place, so that no other plan moves replicas back to the broker.
fn cordon(
    session: &mut Session,
    id: i32,
    is_on: bool,
    consent: Consent,
    report: &mut Report,
) -> Result<(), CliError> {
    // The cluster is too old, or it cannot configure a broker that is not running.
    let unsupported = [ErrorCode::InvalidConfig.code(), ErrorCode::InvalidRequest.code()];
    match session.configure(id, CORDONED_LOG_DIRS, is_on.then_some(ALL), consent)? {
        Ok(()) if consent.is_dry_run() => {
            let verb = if is_on { "cordon" } else { "uncordon" };
            report.item(&format!("would_{verb}"), json!(id), &format!("Would {verb} broker {id}."));
        }
        Ok(()) if is_on => report.item("cordoned", json!(id), &format!("Cordoned broker {id}.")),
        Ok(()) => report.item("uncordoned", json!(id), &format!("Uncordoned broker {id}.")),
        Err(Refusal::Broker(code, message)) if unsupported.contains(&code) => {
            drop(session.configure(id, MAINTENANCE, is_on.then_some("true"), consent)?);
            if is_on {
                let reason = message.unwrap_or_default();
                report.note(&format!(
                    "Broker {id} is not cordoned, so new topics may use it: {reason}"
                ));
            }
        }
        Err(refusal) => return Err(refusal.into()),
    }
    Ok(())
}

/// Asks the broker itself, because metadata omits topics that the caller may not describe.
fn confirm_empty(admin: &mut admin::Cluster, id: i32) -> Result<(), Failure> {
    let brokers = admin.brokers()?;
    let Some(broker) = brokers.iter().find(|it| it.id == id && !it.is_fenced) else {
        return Ok(());
    };
    match admin.log_dirs(broker)?.iter().flat_map(|directory| &directory.replicas).next() {
        Some(replica) => Err(Failure::Passing(format!(
            "broker {id} still holds {}; the command needs DESCRIBE on every topic",
            partition_name(&replica.place)
        ))),
        None => Ok(()),
    }
}

/// Unregisters a broker once it has stopped. A running broker would register again.
fn unregister(
    session: &mut Session,
    id: i32,
    is_voter: bool,
    report: &mut Report,
) -> Result<(), CliError> {
    let brokers = session.persist(|admin| Ok(admin.brokers()?))?;
    if brokers.iter().any(|broker| broker.id == id && !broker.is_fenced) {
        let (list, next) = if is_voter {
            ("drained_voters", "The quorum needs it: restart it with process.roles=controller")
        } else {
            ("drained", "Stop it")
        };
        let text = format!(
            "Broker {id} holds no replicas. {next}, then run this command again to unregister it."
        );
        report.item(list, json!(id), &text);
        return Ok(());
    }
    // A later broker with the same id must not inherit these configs.
    for name in [CORDONED_LOG_DIRS, MAINTENANCE].into_iter().chain(RATES) {
        drop(session.configure(id, name, None, Consent::Given)?);
    }
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
    session.persist(|admin| {
        let response = admin.call_any(&request)?;
        if response.error_code != ErrorCode::BrokerIdNotRegistered.code() {
            check(response.error_code, response.error_message.as_deref())?;
        }
        Ok(())
    })?;
    report.item("unregistered", json!(id), &format!("Unregistered broker {id}."));
    Ok(())
}
