//! The kinds of task, each with its rules. `docs/tasks.md` describes their work.

use std::fmt;

use kelda_client::admin::Severity;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Life {
    /// A return is a failure, unless the task has called [`super::retire`].
    Loop,
    /// The task returns when its work is done.
    Job,
    /// As `Job`, but the supervisor does not track the task's progress.
    Short,
}

/// What follows a panic or an unexpected return.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnFailure {
    /// The task may have left a log, a replica or a coordinator half changed.
    Exit,
    Restart,
    /// The owner of the task gets an error: a connection closes, or a log fails.
    Contain,
}

macro_rules! tasks {
    ($($(#[$doc:meta])* $task:ident: $name:literal, $life:ident, $failure:ident, $stall:ident;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum Task { $($(#[$doc])* $task),* }

        impl Task {
            pub(crate) const ALL: &[Self] = &[$(Self::$task),*];

            /// The name in logs, metrics and health reports, which is a stable interface.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$task => $name),* }
            }

            pub(crate) fn life(self) -> Life {
                match self { $(Self::$task => Life::$life),* }
            }

            pub(crate) fn on_failure(self) -> OnFailure {
                match self { $(Self::$task => OnFailure::$failure),* }
            }

            /// The severity of a stall. An outage fails `/livez`, so it suits only a task that
            /// waits for nothing outside the process.
            pub(crate) fn stall_severity(self) -> Severity {
                match self { $(Self::$task => Severity::$stall),* }
            }
        }
    };
}

tasks! {
    Mailbox: "mailbox", Loop, Exit, Outage;
    Turns: "turns", Loop, Exit, Outage;
    Completions: "completions", Loop, Exit, Outage;
    Timers: "timers", Loop, Exit, Outage;
    Timeouts: "timeouts", Loop, Exit, Outage;
    Watchdog: "watchdog", Loop, Exit, Outage;
    ClientListener: "client-listener", Loop, Restart, Outage;
    ControllerListener: "controller-listener", Loop, Restart, Outage;
    HttpListener: "http-listener", Loop, Restart, Degraded;
    Supervisor: "supervisor", Loop, Exit, Degraded;
    Quorum: "quorum", Loop, Exit, Degraded;
    Metadata: "metadata", Loop, Exit, Degraded;
    IsrChanges: "isr-changes", Loop, Exit, Degraded;
    Heartbeats: "heartbeats", Loop, Exit, Degraded;
    Assignments: "assignments", Loop, Exit, Degraded;
    ReplicaFetcher: "replica-fetcher", Loop, Exit, Degraded;
    NodeLink: "node-link", Job, Exit, Degraded;
    FailureDetector: "failure-detector", Loop, Restart, Warning;
    PeerWatch: "peer-watch", Loop, Restart, Warning;
    Balancer: "balancer", Loop, Restart, Warning;
    Checkpoints: "checkpoints", Loop, Exit, Degraded;
    DurableOffsets: "durable-offsets", Loop, Exit, Degraded;
    DeletionRetries: "deletion-retries", Loop, Exit, Degraded;
    SetAside: "set-aside", Loop, Exit, Warning;
    DiskSpace: "disk-space", Loop, Exit, Warning;
    Reclaim: "reclaim", Loop, Exit, Degraded;
    Cleaner: "cleaner", Loop, Exit, Degraded;
    Scrubber: "scrubber", Loop, Exit, Warning;
    Descriptors: "descriptors", Loop, Restart, Warning;
    Clocks: "clocks", Loop, Restart, Warning;
    History: "history", Loop, Restart, Warning;
    ReplicaMove: "replica-move", Job, Exit, Warning;
    ReplicaReopen: "replica-reopen", Job, Exit, Degraded;
    CoordinatorLoad: "coordinator-load", Job, Exit, Degraded;
    CoordinatorJob: "coordinator-job", Job, Exit, Degraded;
    SchemaReader: "schema-reader", Loop, Restart, Degraded;
    Upload: "upload", Job, Exit, Warning;
    RemoteExpiry: "remote-expiry", Job, Exit, Warning;
    RemoteCleanup: "remote-cleanup", Loop, Exit, Warning;
    Backup: "backup", Loop, Exit, Warning;
    BackupLease: "backup-lease", Loop, Exit, Warning;
    BackupCut: "backup-cut", Loop, Exit, Warning;
    SchemaBackup: "schema-backup", Loop, Exit, Warning;
    MirrorDispatcher: "mirror-dispatcher", Loop, Exit, Warning;
    MirrorFeed: "mirror-feed", Job, Exit, Warning;
    MirrorNotes: "mirror-notes", Loop, Exit, Warning;
    MirrorRefresh: "mirror-refresh", Loop, Restart, Warning;
    MirrorOffsets: "mirror-offsets", Loop, Exit, Warning;
    MirrorTopics: "mirror-topics", Loop, Exit, Warning;
    MirrorSchemas: "mirror-schemas", Loop, Restart, Warning;
    MirrorManager: "mirror-manager", Loop, Exit, Warning;
    MirrorWriteBack: "mirror-write-back", Job, Exit, Warning;
    PoolJob: "pool-job", Job, Exit, Degraded;
    SlowJob: "slow-job", Job, Exit, Degraded;
    LogJob: "log-job", Job, Contain, Degraded;
    Compaction: "compaction", Job, Contain, Degraded;
    Removal: "removal", Job, Exit, Degraded;
    Expiry: "expiry", Job, Exit, Degraded;
    Scan: "scan", Job, Exit, Warning;
    Transfer: "transfer", Job, Exit, Warning;
    Certificates: "certificates", Job, Contain, Warning;
    AuditLog: "audit-log", Job, Contain, Warning;
    LogOutput: "log-output", Job, Contain, Warning;
    /// A connection, or a part of one of its requests.
    Request: "request", Short, Contain, Warning;
    /// Any other short task, such as a delayed write or a retry.
    Step: "step", Short, Exit, Warning;
}

impl Task {
    pub(crate) fn is_tracked(self) -> bool {
        self.life() != Life::Short
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
