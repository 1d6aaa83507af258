//! What fills the disks.

/// What fills the disks in a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// Large records.
    Producers,
    /// Offset commits of ever new groups, which compaction cannot remove.
    Commits,
    /// Transactions under ever new ids.
    Transactions,
    /// A follower on the last node, while the other nodes have room.
    Replication,
    /// A mirror of another cluster.
    Mirror,
    /// Another program takes every byte, once.
    Program,
    /// Another program keeps taking whatever becomes free.
    GreedyProgram,
    /// Many partitions with one record per segment use up the inodes.
    OwnFiles,
    /// Another program takes every inode.
    ForeignFiles,
}

impl Cause {
    /// Each cause with its part of a cell's name.
    pub(super) const ALL: [(&str, Self); 9] = [
        ("producers", Self::Producers),
        ("commits", Self::Commits),
        ("transactions", Self::Transactions),
        ("replication", Self::Replication),
        ("mirror", Self::Mirror),
        ("program", Self::Program),
        ("greedy-program", Self::GreedyProgram),
        ("own-files", Self::OwnFiles),
        ("foreign-files", Self::ForeignFiles),
    ];

    /// Whether another program fills the disk. It ignores the broker's reserve, and only the
    /// removal of its files returns the space.
    pub(super) fn is_foreign(self) -> bool {
        matches!(self, Self::Program | Self::GreedyProgram | Self::ForeignFiles)
    }
}
