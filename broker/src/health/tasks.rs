//! The supervisor's findings as conditions and metrics, for brokers and controllers alike.

use kelda_client::admin::{Condition, Finding, Severity};
use kelda_exposition::text::{Kind, Labels, Text};

use super::readiness;
use crate::runtime::log_output;
use crate::runtime::tasks::{Stall, Supervisor, Task};

fn describe(task: Task, stall: Stall) -> String {
    format!("task {task} made no progress for {} s", stall.longest.as_secs())
}

/// A stalled task without which the node cannot serve.
pub(crate) fn outage(tasks: &Supervisor) -> Option<Finding> {
    let mut stalled = tasks.stalled().into_iter();
    let (task, stall) = stalled.find(|(task, _)| task.stall_severity() == Severity::Outage)?;
    Some(readiness::cause(Condition::VitalTaskStalled, &describe(task, stall)))
}

/// The other stalled tasks, and the recent failures.
pub(crate) fn findings(tasks: &Supervisor) -> impl Iterator<Item = Finding> {
    let stalled = tasks.stalled().into_iter().filter_map(|(task, stall)| {
        let condition = match task.stall_severity() {
            Severity::Outage => return None,
            Severity::Warning => Condition::BackgroundTaskStalled,
            _ => Condition::TaskStalled,
        };
        Some(condition.finding(describe(task, stall)))
    });
    let failed = tasks.recent_failures().into_iter();
    stalled.chain(failed.map(|(task, age)| {
        Condition::TaskFailed.finding(format!("task {task} failed {} s ago", age.as_secs()))
    }))
}

pub(crate) fn write_metrics(text: &mut Text, tasks: &Supervisor) {
    let (stalled, label) = (tasks.stalled(), |task: &Task| Labels::new(&[("task", task.name())]));
    let help = "Tasks that have work and have made no progress for 45 s.";
    let mut family = text.family("kelda_stalled_tasks", Kind::Gauge, help);
    for task in Task::ALL.iter().filter(|task| task.is_tracked()) {
        family.sample(&label(task), stalled.get(task).map_or(0, |stall| stall.count));
    }
    text.counter(
        "kelda_task_failures_total",
        "Panics and unexpected returns of tasks that the node has survived.",
        Task::ALL.iter().map(|task| tasks.failure_count(*task)).sum::<u64>(),
    );
    text.counter(
        "kelda_log_lines_dropped_total",
        "Log lines that were dropped while standard output was blocked.",
        log_output::dropped_lines(),
    );
}
