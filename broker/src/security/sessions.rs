//! The open connections of each SCRAM credential and delegation token, and when their access ends.
//!
//! No request looks here. A change of the metadata visits only the connections that it concerns.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller::{MetadataDelta, MetadataImage};
use kelda_client::clock::wall_clock;
use tokio::sync::watch;

use crate::runtime::lock;

/// The end of an access that has none yet, in milliseconds since the epoch.
const NEVER: i64 = i64::MAX;
const ENDED: i64 = i64::MIN;

/// What a login has used of the cluster metadata.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Credential {
    /// The number of a SCRAM mechanism, and a user.
    User(i8, Arc<str>),
    /// The id of a delegation token.
    Token(Arc<str>),
}

fn expiry(image: &MetadataImage, token_id: &str) -> i64 {
    image.delegation_tokens().get(token_id).map_or(ENDED, |it| it.expiration_timestamp_ms)
}

#[derive(Default)]
struct State {
    /// The newest image that was applied.
    image: Arc<MetadataImage>,
    /// The end of each session, by its credential and number.
    ends: BTreeMap<(Credential, u64), watch::Sender<i64>>,
    next_number: u64,
}

impl State {
    fn set_end(&self, credential: Credential, end_ms: i64) {
        for (_, end) in self.ends.range((credential.clone(), 0)..=(credential, u64::MAX)) {
            end.send_modify(|it| *it = if *it == ENDED { ENDED } else { end_ms });
        }
    }
}

/// The sessions of all listeners of a node.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<State>);

impl Sessions {
    /// Follows a login that was checked against `checked`, which may be outdated by now. After a
    /// re-authentication, the new session takes over the [`Access`] of the `previous` one.
    pub(crate) fn open(
        self: &Arc<Self>,
        credential: Credential,
        checked: &MetadataImage,
        previous: Option<Session>,
    ) -> Session {
        let end = previous.map_or_else(|| watch::Sender::new(NEVER), |it| it.end.clone());
        let mut state = lock(&self.0);
        let newest = if state.image.offset() > checked.offset() { &*state.image } else { checked };
        end.send_replace(match &credential {
            Credential::User(mechanism, name) => {
                let [then, now] = [checked, newest].map(|it| it.scram().get(*mechanism, name));
                if then == now { NEVER } else { ENDED }
            }
            Credential::Token(id) => expiry(newest, id),
        });
        let key = (credential, state.next_number);
        state.next_number += 1;
        state.ends.insert(key.clone(), end.clone());
        Session { sessions: Arc::clone(self), key, end }
    }

    /// Call with each new image.
    pub(crate) fn apply(&self, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        let mut state = lock(&self.0);
        for (mechanism, name) in &delta.removed_credentials {
            state.set_end(Credential::User(*mechanism, Arc::clone(name)), ENDED);
        }
        for id in &delta.changed_tokens {
            state.set_end(Credential::Token(Arc::clone(id)), expiry(image, id));
        }
        let outdated = std::mem::replace(&mut state.image, Arc::clone(image));
        // Freeing an image can take long, and cores wait for this lock.
        drop(state);
        drop(outdated);
    }
}

/// One connection's entry in [`Sessions`], until it is dropped.
pub(crate) struct Session {
    sessions: Arc<Sessions>,
    key: (Credential, u64),
    end: watch::Sender<i64>,
}

impl Session {
    pub(crate) fn access(&self) -> Access {
        Access(self.end.subscribe())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        lock(&self.sessions.0).ends.remove(&self.key);
    }
}

/// Tells a connection when its credential is removed or has expired.
pub(crate) struct Access(watch::Receiver<i64>);

impl Access {
    /// Waits for that. Returns false if the session is dropped first.
    pub(crate) async fn ends(mut self) -> bool {
        loop {
            let end_ms = *self.0.borrow_and_update();
            let left_ms = end_ms.saturating_sub(wall_clock().0);
            if left_ms <= 0 {
                return true;
            }
            let left = Duration::from_millis(left_ms.unsigned_abs());
            let changed = match end_ms {
                NEVER => self.0.changed().await,
                _ => tokio::time::timeout(left, self.0.changed()).await.unwrap_or(Ok(())),
            };
            if changed.is_err() {
                return false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use controller::image::replay::Replay;
    use controller::records::MetadataRecord;
    use controller::records::metadata::{
        RemoveUserScramCredentialRecord, UserScramCredentialRecord,
    };
    use protocol_compat::ids::{LeaderEpoch, Offset};

    use super::*;

    fn password(name: &str, salt: &'static str) -> MetadataRecord {
        let (name, salt) = (name.to_owned(), salt.into());
        let record = UserScramCredentialRecord { name, mechanism: 1, salt, ..Default::default() };
        MetadataRecord::UserScramCredential(record)
    }

    fn deletion(name: &str) -> MetadataRecord {
        let record = RemoveUserScramCredentialRecord { name: name.to_owned(), mechanism: 1 };
        MetadataRecord::RemoveUserScramCredential(record)
    }

    fn replay(image: &MetadataImage, records: &[MetadataRecord]) -> Replay {
        let (offset, mut replay) = (Offset(image.offset().0 + 1), Replay::new(image.clone()));
        records.iter().for_each(|it| replay.apply(offset, it).expect("a valid record"));
        replay.advance(offset, LeaderEpoch(0), 0);
        replay
    }

    #[test]
    fn a_deletion_ends_a_session_however_it_arrives() {
        let before = replay(&MetadataImage::default(), &[password("a", "1"), password("b", "1")]);
        let before = before.image();
        // Whether the session ends by a delta, by a snapshot, and if the change overtakes the login.
        for (records, expected) in [
            (vec![deletion("a")], [true, true, true]),
            (vec![deletion("a"), password("a", "2")], [true, true, true]),
            (vec![password("a", "2")], [false, true, true]),
            (vec![deletion("b")], [false, false, false]),
        ] {
            let has_ended =
                [(false, false), (true, false), (false, true)].map(|(loads, is_late)| {
                    let sessions = Arc::new(Sessions::default());
                    let open = || sessions.open(Credential::User(1, "a".into()), before, None);
                    let early = (!is_late).then(open);
                    let after = replay(before, &records);
                    let mut after = if loads { after.since(before) } else { after };
                    let (image, delta) = after.finish().expect("no transaction");
                    sessions.apply(&Arc::new(image), &delta);
                    let end_ms = *early.unwrap_or_else(open).end.borrow();
                    assert!(lock(&sessions.0).ends.is_empty());
                    end_ms == ENDED
                });
            assert_eq!(has_ended, expected, "{records:?}");
        }
    }
}
