//! What an operation tells its driver.

use std::time::Duration;

use controller::mirror::{Change, Difference, Unaccepted};

/// What the driver must do next.
#[derive(Clone, PartialEq, Debug)]
pub enum Step {
    /// Pause, and query again. The number is that of the records that are left.
    Wait(Activity, u64),
    /// Send this change to the controller, and query again.
    Submit(Change),
    /// The command has succeeded.
    Done,
}

/// What a command waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each text explains its variant")]
pub enum Activity {
    #[error("Reading the source")]
    Comparing,
    #[error("Copying")]
    Copying,
    #[error("Committing")]
    Committing,
    #[error("Verifying")]
    Verifying,
    #[error("Promoting")]
    Promoting,
    #[error("Moving groups")]
    MovingGroups,
    #[error("Failing over")]
    FailingOver,
    #[error("Resyncing")]
    Resyncing,
    #[error("Writing back")]
    WritingBack,
    #[error("Ending the transactions at the source")]
    Closing,
}

/// Why a command has not succeeded. The status has the details.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each text explains its variant")]
pub enum Failure {
    #[error("the mirror is paused: resume it")]
    Paused,
    #[error("the source does not respond, so nothing has changed")]
    NoSource,
    #[error("the command gives up, because nothing has progressed for {} s; the brokers keep trying", .0.as_secs())]
    NoProgress(Duration),
    #[error("the command could not begin within {} s, so nothing has changed", .0.as_secs())]
    NotBegun(Duration),
    #[error("the mirror has stopped partitions: see docs/mirror.md")]
    Stopped,
    #[error("the return has stopped in {}. Repeat it once the cause is removed; --topics selects the other topics, and --cancel stays here", few(.0))]
    ReturnStopped(Vec<String>),
    #[error("the copy differs from its source: {}", Difference::lines(.0).join("; "))]
    Differs(Vec<Difference>),
    #[error("a pause or a failover has cancelled the verification")]
    VerificationCancelled,
    #[error("no selected topic is {0}, so nothing has changed")]
    NoMatch(&'static str),
    #[error("nothing was promoted: {0}")]
    NotPromoted(String),
    #[error("nothing has changed: {0}")]
    Unaccepted(Unaccepted),
    #[error("a promotion of other topics is in progress")]
    OtherPromotion,
    #[error("the mirror has no return in progress")]
    NoReturn,
    #[error("another command has cancelled this one")]
    Cancelled,
    #[error("nothing has changed: {}. --topics selects the other topics", Difference::lines(.0).join("; "))]
    CannotReturn(Vec<Difference>),
    #[error(
        "equal offsets have become impossible in {}. `return --translate` finishes with all records and \
         translated group offsets",
        few(.0)
    )]
    NeedsTranslation(Vec<String>),
    #[error("the topics are no longer copies, but some partitions have no leader")]
    Offline,
    #[error(
        "the return is cancelled, but the source has not ended its transactions yet. The brokers keep \
         trying, and the source aborts them after 15 minutes"
    )]
    NotClosed,
}

fn few(names: &[String]) -> String {
    let more = names.len().checked_sub(5).filter(|it| *it > 0).map(|it| format!(" and {it} more"));
    format!("{}{}", names[..names.len().min(5)].join(", "), more.unwrap_or_default())
}
