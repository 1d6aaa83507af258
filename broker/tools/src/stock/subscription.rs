//! What the console consumer reads: its topics with all of their partitions, those too that come while it reads.

use std::collections::BTreeSet;

use kelda_client::connect::{Connect, name, retry, topics};
use kelda_client::consumer::{Position, Reader};
use kelda_client::error::CliError;

use super::pattern::Pattern;

pub(super) struct Subscription {
    pub(super) connect: Connect,
    /// The one topic, where none are to match.
    pub(super) topic: Option<String>,
    pub(super) include: Option<Pattern>,
    /// The one partition that is read.
    pub(super) partition: Option<i32>,
    /// Leaves out records of transactions that have not ended or were aborted.
    pub(super) committed: bool,
    /// Where a partition begins: an offset, or an end of the log as ListOffsets has it.
    pub(super) start: i64,
    /// The end of the log where it goes on when its offset is not there.
    pub(super) reset: i64,
    pub(super) readers: Vec<Reader>,
}

impl Subscription {
    /// Looks which topics are there, with how many partitions.
    pub(super) fn look(&mut self) -> Result<(), CliError> {
        let mut names = self.names()?;
        // Names that are left have no reader yet.
        self.readers.retain(|reader| names.remove(reader.topic()));
        for reader in &mut self.readers {
            reader.look()?;
        }
        for name in names {
            let mut reader = Reader::open(&self.connect, &name, self.include.is_none())?;
            (reader.committed, reader.reset) = (self.committed, Some(self.reset));
            self.readers.push(reader);
        }
        Ok(())
    }

    fn names(&self) -> Result<BTreeSet<String>, CliError> {
        let Some(include) = &self.include else { return Ok(self.topic.iter().cloned().collect()) };
        let found = retry(self.connect.patience(), || {
            let mut client = self.connect.client_of(&self.connect.bootstrap_server)?;
            Ok(topics(&mut client, &[])?)
        })?;
        let own = found.iter().filter(|topic| !topic.is_internal).map(name);
        Ok(own.filter(|name| include.is_match(name)).map(str::to_owned).collect())
    }

    pub(super) fn topics(&self) -> BTreeSet<String> {
        self.readers.iter().map(|reader| reader.topic().to_owned()).collect()
    }

    /// Begins with the partitions that are not read yet, for somebody without a group.
    pub(super) fn begin(&mut self) -> Result<(), CliError> {
        for reader in &mut self.readers {
            // A partition that is not there has nothing.
            let is_meant = |index: &i32| self.partition.is_none_or(|only| only == *index);
            for partition in (0..reader.partition_count()).filter(is_meant) {
                if reader.positions.contains_key(&partition) {
                    continue;
                }
                let is_offset = self.start >= 0;
                let next =
                    if is_offset { self.start } else { reader.offset_at(partition, self.start)? };
                reader.positions.insert(partition, Position { next, ..Position::default() });
            }
        }
        Ok(())
    }
}
