//! The sessions of users who logged in with a password. They exist only in this node's memory.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use uuid::Uuid;

/// A deleted or changed password stops working after this time at the latest.
pub(crate) const LIFETIME: Duration = Duration::from_secs(3_600);
/// Repeated logins of one user end only that user's older sessions.
const PER_USER_MAX: usize = 16;
const SESSIONS_MAX: usize = 4_096;

/// The user and the expiry, by token.
#[derive(Default)]
pub(crate) struct Sessions(HashMap<String, (String, Instant)>);

impl Sessions {
    /// Returns the token of a new session, which lasts at most for `limit`.
    pub(crate) fn open(&mut self, user: &str, limit: Duration, now: Instant) -> String {
        self.0.retain(|_, (_, expiry)| now < *expiry);
        let is_crowded = self.0.values().filter(|(name, _)| name == user).count() >= PER_USER_MAX;
        if is_crowded || self.0.len() >= SESSIONS_MAX {
            let candidates = self.0.iter().filter(|(_, (name, _))| !is_crowded || name == user);
            let oldest = candidates.min_by_key(|(_, (_, expiry))| *expiry);
            if let Some(token) = oldest.map(|(token, _)| token.clone()) {
                self.close(&token);
            }
        }
        let token = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
        self.0.insert(token.clone(), (user.to_owned(), now + limit.min(LIFETIME)));
        token
    }

    pub(crate) fn user(&self, token: &str, now: Instant) -> Option<&str> {
        let (user, expiry) = self.0.get(token)?;
        (now < *expiry).then_some(user)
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
        let alice = sessions.open("alice", Duration::MAX, start);
        let later = start + Duration::from_secs(1);
        for _ in 0..100 {
            sessions.open("bob", LIFETIME, later);
        }
        assert_eq!(sessions.0.len(), 1 + PER_USER_MAX);
        assert_eq!(sessions.user(&alice, later), Some("alice"));
        assert_eq!(sessions.user(&alice, start + LIFETIME), None);
        let short = sessions.open("carol", later - start, start);
        assert_eq!(sessions.user(&short, later), None);
    }
}
