//! Plans and results, as text for people or as one JSON object for programs.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};
use kelda_balance::{Blocked, Load, Move, Place, Progress, Shortfall, State};
use kelda_client::CliError;
use kelda_client::admin::partition_name;
use serde_json::{Map, Value, json};

use super::mover::Proposal;
use crate::group::print::table;
use crate::{counted, output, say};

/// The most partitions in a table. JSON has all of them.
const ROWS_MAX: usize = 10;

/// The output of one command. Text is printed at once, and JSON when the command ends.
pub(super) struct Report {
    json: Option<Map<String, Value>>,
}

impl Report {
    /// Runs a command with a report. The JSON object of a failed command has an `error`.
    pub(super) fn of(
        is_json: bool,
        command: impl FnOnce(&mut Self) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut report = Self { json: is_json.then(Map::new) };
        let result = command(&mut report);
        if let Some(mut object) = report.json {
            object.extend(
                result.as_ref().err().map(|it| ("error".to_owned(), json!(it.to_string()))),
            );
            output::print_raw(Value::Object(object).to_string().as_bytes());
        }
        result
    }

    /// Sets a field of the JSON object, or prints a line of text.
    pub(super) fn fact(&mut self, name: &str, value: Value, text: &str) {
        match &mut self.json {
            Some(object) => drop(object.insert(name.to_owned(), value)),
            None => say!("{text}"),
        }
    }

    /// Adds to a list in the JSON object, or prints a line of text.
    pub(super) fn item(&mut self, list: &str, value: Value, text: &str) {
        let Some(object) = &mut self.json else { return say!("{text}") };
        if let Value::Array(items) = object.entry(list).or_insert_with(|| json!([])) {
            items.push(value);
        }
    }

    pub(super) fn note(&mut self, text: &str) {
        self.item("notes", json!(text), text);
    }

    pub(super) fn moves(&mut self, proposal: &Proposal) {
        match &mut self.json {
            Some(object) => drop(object.insert("plan".to_owned(), plan_object(proposal))),
            None => print_plan(proposal),
        }
    }

    /// The moves, and the brokers that they leave unbalanced.
    pub(super) fn plan(&mut self, proposal: &Proposal) {
        self.moves(proposal);
        for (id, broker) in &proposal.snapshot.cluster.brokers {
            let holds = proposal.plan.after.get(id).is_some_and(|load| load.replicas > 0);
            if holds && !matches!(broker.state, State::Active | State::Leaving) {
                let state = broker.state.name();
                self.note(&format!("The plan skips the partitions of broker {id} ({state})."));
            }
        }
    }

    /// Lists partitions with their obstacles.
    pub(super) fn blocked(&mut self, blocked: &[Blocked]) {
        if let Some(object) = &mut self.json {
            let entry = |it: &Blocked| json!({"topic": it.place.0, "partition": it.place.1, "reason": it.obstacle.to_string()});
            object.insert("blocked".to_owned(), blocked.iter().map(entry).collect());
        } else {
            let row = |it: &Blocked| vec![partition_name(&it.place), it.obstacle.to_string()];
            excerpt(&["PARTITION", "PROBLEM"], blocked, row);
        }
    }

    /// Fails with the reasons if any partition is blocked.
    pub(super) fn refuse(&mut self, blocked: &[Blocked], what: &str) -> Result<(), CliError> {
        let Some(first) = blocked.first() else { return Ok(()) };
        self.blocked(blocked);
        Err(CliError::Failed(format!(
            "{what}: {} blocked; {}: {}",
            counted(blocked.len(), "partition"),
            partition_name(&first.place),
            first.obstacle
        )))
    }

    pub(super) fn moved(&mut self, progress: Progress, took: Duration) {
        let Progress { completed, bytes, .. } = progress;
        let value = json!({"moves": completed, "bytes": bytes, "seconds": took.as_secs_f64()});
        let (moves, bytes, took) =
            (counted(completed, "move"), HumanBytes(bytes), HumanDuration(took));
        self.fact("completed", value, &format!("Completed {moves} and copied {bytes} in {took}."));
    }

    pub(super) fn would_cancel(&mut self, places: &[Place]) {
        if self.json.is_none() {
            excerpt(&["PARTITION"], places, |it| vec![partition_name(it)]);
        }
        let text = format!("Would cancel {}.", counted(places.len(), "move"));
        self.fact("would_cancel", place_objects(places), &text);
    }

    pub(super) fn cancelled(&mut self, moves: usize) {
        self.fact("cancelled", json!(moves), &format!("Cancelled {}.", counted(moves, "move")));
    }
}

pub(super) fn place_objects(places: &[Place]) -> Value {
    places.iter().map(|(topic, index)| json!({"topic": topic, "partition": index})).collect()
}

/// The remote bytes of the partitions that get a new replica.
fn remote_bytes(Proposal { snapshot, plan, .. }: &Proposal) -> u64 {
    let copies = plan.moves.iter().filter(|it| it.copies());
    copies.filter_map(|it| snapshot.remote.get(&it.place).copied()).fold(0, u64::saturating_add)
}

fn shortfall_text(shortfall: Shortfall) -> String {
    match shortfall {
        Shortfall::FullDisk { broker, .. } => format!(
            "The disk of broker {broker} is fuller than --max-disk-percent, and no other broker can take any of its replicas."
        ),
        Shortfall::NoSpace { moves, bytes, .. } => format!(
            "{} would even out the cluster, but even the smallest ({}) would fill its destination beyond --max-disk-percent.",
            counted(moves, "move"),
            HumanBytes(bytes)
        ),
        Shortfall::UnevenBytes { heavy, light, bytes, .. } => format!(
            "Broker {heavy} stores {} more than broker {light}, and no move that the sizes and racks allow would narrow that gap.",
            HumanBytes(bytes)
        ),
    }
}

fn plan_object(proposal: &Proposal) -> Value {
    let Proposal { snapshot, plan, inherited, shortfalls } = proposal;
    let load = |loads: &BTreeMap<i32, Load>, id: &i32| {
        let Load { replicas, leaders, bytes } = loads.get(id).copied().unwrap_or_default();
        json!({"replicas": replicas, "leaders": leaders, "bytes": bytes})
    };
    let brokers = snapshot.cluster.brokers.iter().map(|(id, broker)| {
        json!({
            "id": id, "rack": broker.rack, "state": broker.state.name(),
            "before": load(&plan.before, id), "after": load(&plan.after, id),
        })
    });
    let moves = plan.moves.iter().map(|it| {
        json!({
            "topic": it.place.0, "partition": it.place.1, "from": it.from, "to": it.to,
            "bytes": it.bytes(), "reason": it.reason.name(),
            "remote_bytes": snapshot.remote.get(&it.place),
        })
    });
    json!({
        "brokers": brokers.collect::<Value>(),
        "moves": moves.collect::<Value>(),
        "elections": place_objects(&plan.elections),
        "in_progress": inherited.len(),
        "unbalanced": shortfalls.iter().map(|it| shortfall_text(*it)).collect::<Value>(),
        "bytes": plan.bytes(),
        "remote_bytes": remote_bytes(proposal),
    })
}

fn print_plan(proposal: &Proposal) {
    let Proposal { snapshot, plan, inherited, shortfalls } = proposal;
    let brokers = snapshot.cluster.brokers.iter().map(|(id, broker)| {
        let change = |field: fn(Load) -> String| {
            let of =
                |loads: &BTreeMap<i32, Load>| field(loads.get(id).copied().unwrap_or_default());
            let (before, after) = (of(&plan.before), of(&plan.after));
            if before == after { before } else { format!("{before} -> {after}") }
        };
        vec![
            id.to_string(),
            broker.rack.as_deref().unwrap_or("-").to_owned(),
            broker.state.name().to_owned(),
            change(|load| load.replicas.to_string()),
            change(|load| load.leaders.to_string()),
            change(|load| HumanBytes(load.bytes).to_string()),
        ]
    });
    table(
        &["BROKER", "RACK", "STATE", "REPLICAS", "LEADERS", "SIZE"],
        &brokers.collect::<Vec<_>>(),
    );
    say!("");
    if !shortfalls.is_empty() {
        say!("No move fits, so the cluster stays unbalanced.");
        shortfalls.iter().for_each(|it| say!("{}", shortfall_text(*it)));
    } else if proposal.is_empty() {
        say!("No partition needs to move.");
    }
    if proposal.is_empty() {
        return;
    }
    let list = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    let row = |it: &Move| {
        let (bytes, reason) = (HumanBytes(it.bytes()).to_string(), it.reason.name().to_owned());
        vec![partition_name(&it.place), list(&it.from), list(&it.to), bytes, reason]
    };
    excerpt(&["PARTITION", "FROM", "TO", "COPY", "REASON"], &plan.moves, row);
    let copies = plan.moves.iter().filter(|planned| planned.copies()).count();
    if plan.moves.iter().any(|it| it.from.len() != it.to.len()) {
        let added: usize = plan.moves.iter().map(|it| it.added().count()).sum();
        let removed: usize =
            plan.moves.iter().map(|it| it.from.len().saturating_sub(it.to.len())).sum();
        say!(
            "Plan: add {} ({}), and delete {removed}.",
            counted(added, "replica"),
            HumanBytes(plan.bytes())
        );
    } else {
        let keeps_leader = |it: &&Move| !it.copies() && it.from.first() == it.to.first();
        let reordered = plan.moves.iter().filter(keeps_leader).count();
        say!(
            "Plan: move {} ({}), and change {}.",
            counted(copies, "partition"),
            HumanBytes(plan.bytes()),
            counted(plan.moves.len() - copies - reordered + plan.elections.len(), "other leader")
        );
        if reordered > 0 {
            let partitions = counted(reordered, "partition");
            say!("Reorder the followers of {partitions}, so that a failover spreads the leaders.");
        }
    }
    if let remote @ 1.. = remote_bytes(proposal) {
        say!("These partitions have {} in remote storage, which stays there.", HumanBytes(remote));
    }
    if !inherited.is_empty() {
        say!("In progress from an earlier plan: {}.", counted(inherited.len(), "move"));
    }
}

/// Prints the first rows of a table.
fn excerpt<T>(head: &[&str], items: &[T], row: impl Fn(&T) -> Vec<String>) {
    table(head, &items.iter().take(ROWS_MAX).map(row).collect::<Vec<_>>());
    if items.len() > ROWS_MAX {
        say!("... and {} more; --json lists all.", items.len() - ROWS_MAX);
    }
    if !items.is_empty() {
        say!("");
    }
}
