//! What a consumer reads: its topics with all of their partitions, those too that come while it reads.

use std::collections::BTreeSet;

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kelda_client::connect::{Connect, name, retry, topics};
use kelda_client::consumer::Reader;
use kelda_client::error::CliError;

use crate::stock::pattern::Pattern;

pub(crate) struct Subscription {
    pub(crate) connect: Connect,
    /// The one topic, where none are to match.
    pub(crate) topic: Option<String>,
    pub(crate) include: Option<Pattern>,
    /// Whether the broker may create `topic`. Otherwise it must exist.
    pub(crate) creates: bool,
    /// The topics that `include` skips.
    pub(crate) is_internal: fn(&MetadataResponseTopic) -> bool,
    /// The partitions to read without a group; empty for all.
    pub(crate) partitions: BTreeSet<i32>,
    /// Leaves out records of transactions that have not ended or were aborted.
    pub(crate) committed: bool,
    /// The end of the log where it goes on when its offset is not there.
    pub(crate) reset: Option<i64>,
    pub(crate) readers: Vec<Reader>,
}

impl Subscription {
    /// Looks which topics are there, with how many partitions.
    pub(crate) fn look(&mut self) -> Result<(), CliError> {
        let mut names = self.names()?;
        // Names that are left have no reader yet.
        self.readers.retain(|reader| names.remove(reader.topic()));
        let known = self.readers.iter_mut().map(|reader| reader.look().map(|()| None));
        let creates = self.creates && self.include.is_none();
        let new = names.iter().map(|name| Reader::open(&self.connect, name, creates).map(Some));
        let mut opened = Vec::new();
        for result in known.chain(new) {
            match result {
                // A matching topic was deleted after it was listed.
                Err(CliError::NotFound(_)) if self.include.is_some() => {}
                result => opened.extend(result?),
            }
        }
        for mut reader in opened {
            (reader.committed, reader.reset) = (self.committed, self.reset);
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
        let own = found.iter().filter(|topic| !(self.is_internal)(topic)).map(name);
        Ok(own.filter(|name| include.is_match(name)).map(str::to_owned).collect())
    }

    pub(crate) fn topics(&self) -> BTreeSet<String> {
        self.readers.iter().map(|reader| reader.topic().to_owned()).collect()
    }
}
