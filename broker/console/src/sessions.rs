//! The sessions of users who logged in with a password. They exist only in this node's memory.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use uuid::Uuid;

pub(crate) const LIFETIME: Duration = Duration::from_secs(3_600);
/// Repeated logins of one user end only that user's older sessions.
const PER_USER_MAX: usize = 16;
const SESSIONS_MAX: usize = 4_096;

struct Session {
    user: String,
    /// [`crate::Backend::credentials_digest`] at the login.
    digest: Vec<u8>,
    expiry: Instant,
}

/// The sessions by token.
#[derive(Default)]
pub(crate) struct Sessions(HashMap<String, Session>);

impl Sessions {
    /// Returns the token of a new session, which lasts at most for `limit`.
    pub(crate) fn open(
        &mut self,
        user: &str,
        digest: Vec<u8>,
        limit: Duration,
        now: Instant,
    ) -> String {
        self.0.retain(|_, session| now < session.expiry);
        let is_crowded = self.0.values().filter(|it| it.user == user).count() >= PER_USER_MAX;
        if is_crowded || self.0.len() >= SESSIONS_MAX {
            let candidates = self.0.iter().filter(|(_, it)| !is_crowded || it.user == user);
            let oldest = candidates.min_by_key(|(_, it)| it.expiry);
            if let Some(token) = oldest.map(|(token, _)| token.clone()) {
                self.close(&token);
            }
        }
        let token = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
        let expiry = now + limit.min(LIFETIME);
        self.0.insert(token.clone(), Session { user: user.to_owned(), digest, expiry });
        token
    }

    /// The user of a session. Closes the session if it has expired, or if `digest_of` its user has changed.
    pub(crate) fn user(
        &mut self,
        token: &str,
        digest_of: impl FnOnce(&str) -> Vec<u8>,
        now: Instant,
    ) -> Option<String> {
        let session = self.0.get(token)?;
        if now < session.expiry && digest_of(&session.user) == session.digest {
            return Some(session.user.clone());
        }
        self.close(token);
        None
    }

    pub(crate) fn close(&mut self, token: &str) {
        self.0.remove(token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_expire_and_one_user_cannot_displace_another() {
        let (mut sessions, start) = (Sessions::default(), Instant::now());
        let alice = sessions.open("alice", Vec::new(), Duration::MAX, start);
        let later = start + Duration::from_secs(1);
        for _ in 0..100 {
            sessions.open("bob", Vec::new(), LIFETIME, later);
        }
        assert_eq!(sessions.0.len(), 1 + PER_USER_MAX);
        assert_eq!(sessions.user(&alice, |_| Vec::new(), later).as_deref(), Some("alice"));
        assert_eq!(sessions.user(&alice, |_| Vec::new(), start + LIFETIME), None);
        let short = sessions.open("carol", Vec::new(), later - start, start);
        assert_eq!(sessions.user(&short, |_| Vec::new(), later), None);
    }

    #[test]
    fn a_change_of_credentials_ends_a_session_for_good() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let token = sessions.open("alice", vec![1], LIFETIME, now);
        let users = [1, 2, 1].map(|digest| sessions.user(&token, |_| vec![digest], now));
        assert_eq!(users, [Some("alice".to_owned()), None, None]);
    }
}
