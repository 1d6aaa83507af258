//! Authenticates a connection on a secured broker or controller listener: runs the TLS handshake,
//! and drives the SASL state machine in `security/login.rs`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use controller::MetadataImage;
use controller::image::ScramImage;
use kelda_client::clock::wall_clock;
use kelda_sasl::{
    Credentials, Decoy, DelegationToken, Identity, Mechanism, SaltForms, ScramCredential,
};
use kelda_tls::Side;
use protocol_compat::frame::other_protocol;
use tokio::sync::{Mutex, oneshot};

use super::connection::CloseReason;
use super::principal::Principal;
use super::tls::Tls;
use super::transport::{self, Reader, Writer};
use crate::runtime::clock::monotonic;
use crate::runtime::host::{self, TcpStream};
use crate::security::events::{Attempt, Counter};
use crate::security::listener::ListenerSecurity;
use crate::security::login::{Action, Evaluated, Login, Token};
use crate::security::pending::{SMALL_FRAME_BYTES, Ticket};
use crate::security::sessions::{Access, Credential, Session, Sessions};

thread_local! {
    static TURN: Arc<Mutex<()>> = Arc::default();
    /// The salt forms of each mechanism, and the credentials that they were counted from.
    static SALT_FORMS: RefCell<BTreeMap<i8, (ScramImage, Arc<SaltForms>)>> = RefCell::default();
}

/// Runs one step of a SASL login in each iteration of the thread's event loop. A flood of
/// logins then delays an authenticated request by one step, and not by the whole backlog.
async fn paced<R>(step: impl FnOnce() -> R) -> R {
    let _turn = TURN.with(Arc::clone).lock_owned().await;
    // The sockets are polled before this task continues.
    tokio::task::yield_now().await;
    step()
}

/// Runs a job on a thread of its own, which holds `permit` even if the caller is cancelled.
pub(super) async fn blocking<R: Send + 'static>(
    permit: impl Send + 'static,
    job: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    let (sender, result) = oneshot::channel();
    host::spawn_low_priority(move || {
        let _permit = permit;
        let _ = sender.send(job());
    })?;
    result.await.map_err(io::Error::other)
}

/// What a connection does with a frame.
pub(crate) enum Verdict {
    Serve(Bytes),
    Respond(Bytes),
    /// The first login has succeeded.
    Authenticated(Principal, Option<Bytes>),
    /// Send the response, if any, and close.
    Close(CloseReason, Option<Bytes>),
}

/// The authentication state of one inbound connection.
pub(crate) struct Authenticator {
    listener: Arc<ListenerSecurity>,
    address: SocketAddr,
    login: Option<Login>,
    /// Held until the first authentication succeeds.
    ticket: Option<Ticket>,
    /// Set by a login with a credential from the cluster metadata.
    session: Option<Session>,
}

fn rejected() -> CloseReason {
    CloseReason::Io(io::Error::new(io::ErrorKind::PermissionDenied, "authentication failed"))
}

/// Splits an accepted socket. There is no authenticator on a plaintext listener.
pub(crate) fn accept(
    stream: TcpStream,
    address: SocketAddr,
    listener: &Arc<ListenerSecurity>,
) -> io::Result<(Reader, Writer, Option<Box<Authenticator>>)> {
    let session = listener.tls().map(|server| rustls::ServerConnection::new(server.config()));
    let tls = session.transpose().map_err(io::Error::other)?.map(Tls::new);
    let login = listener.sasl.clone().map(Login::new);
    let authenticator = (tls.is_some() || login.is_some()).then(|| {
        let listener = Arc::clone(listener);
        Box::new(Authenticator { listener, address, login, ticket: None, session: None })
    });
    let (reader, writer) = transport::split(stream, tls);
    Ok((reader, writer, authenticator))
}

impl Authenticator {
    /// The time that a connection has for its handshake and its first login.
    pub(crate) fn timeout(&self) -> Duration {
        self.listener.timeout
    }

    /// Counts the connection as unauthenticated. Any thread may call `close` to make room.
    pub(crate) fn admit(&mut self, close: impl FnOnce() + Send + 'static) {
        let ListenerSecurity { pending, pending_max, events, .. } = &*self.listener;
        let (events, attempt) = (Arc::clone(events), self.attempt());
        let close = move || {
            events.failed(
                attempt,
                None,
                "kelda.authentication.pending.max connections are waiting to authenticate",
            );
            close();
        };
        self.ticket = Some(pending.admit(self.address.ip(), *pending_max, Box::new(close)));
    }

    /// Runs the TLS handshake, if any. Returns the principal unless a SASL login must follow.
    pub(crate) async fn handshake(
        &mut self,
        reader: &mut Reader,
    ) -> Result<Option<Principal>, CloseReason> {
        let listener = Arc::clone(&self.listener);
        let (Some(server), Some(tls)) = (listener.tls(), reader.tls().cloned()) else {
            return Ok(None);
        };
        while let Some(records) = reader.handshake_records().await? {
            if let Err(error) = reader.decrypt_elsewhere(records).await {
                let cause = kelda_tls::explain_io(&error, Side::Server);
                let cause = cause.unwrap_or_else(|| error.to_string());
                return Err(self.fail(None, &format!("TLS handshake: {cause}")).await);
            }
        }
        if self.login.is_some() {
            return Ok(None);
        }
        match tls.with_peer_certificates(|chain| server.principal(chain)) {
            Ok(name) => {
                let principal = name.as_deref().map_or_else(Principal::anonymous, Principal::user);
                self.listener.events.succeeded(self.attempt(), &principal, false);
                self.ticket = None;
                Ok(Some(principal))
            }
            Err(error) => Err(self.fail(None, &error.to_string()).await),
        }
    }

    /// The size limit of a frame that claims `size` bytes, given the limit for ordinary requests.
    pub(crate) fn frame_limit(&mut self, size: usize, ordinary: usize) -> usize {
        let Some(limit) = self.login.as_ref().and_then(Login::frame_limit) else { return ordinary };
        let is_allowed = size > limit || self.ticket.as_mut().is_none_or(|it| it.allows(size));
        if is_allowed { limit } else { SMALL_FRAME_BYTES }
    }

    /// Whether a frame goes to the request pipeline without [`Self::receive`].
    pub(crate) fn passes(&self, frame: &[u8]) -> bool {
        self.login.as_ref().is_none_or(|login| login.passes(frame, monotonic))
    }

    /// Counts an invalid frame length during a login as a failed login.
    pub(crate) async fn invalid_frame(&mut self, reason: CloseReason) -> CloseReason {
        let limit = self.login.as_ref().and_then(Login::frame_limit);
        let (CloseReason::FrameLength(length), Some(limit)) = (&reason, limit) else {
            return reason;
        };
        let expected = self.listener.protocol().name();
        let cause = match other_protocol(length.to_be_bytes()) {
            Some(other) => {
                format!("received {other}: set the client's security.protocol={expected}")
            }
            None if usize::try_from(*length).is_ok_and(|size| size <= limit) => {
                "too many connections are sending large login frames".to_owned()
            }
            None => format!("frame size {length} exceeds sasl.server.max.receive.size ({limit})"),
        };
        self.fail(None, &cause).await
    }

    /// `None` unless a change of the cluster metadata can end the connection's access.
    pub(crate) fn access(&self) -> Option<Access> {
        self.session.as_ref().map(Session::access)
    }

    /// `image` has the SCRAM credentials and delegation tokens.
    pub(crate) async fn receive(
        &mut self,
        frame: Bytes,
        image: Arc<MetadataImage>,
        sessions: &Arc<Sessions>,
    ) -> Verdict {
        let Some(login) = &mut self.login else { return Verdict::Serve(frame) };
        let is_reauthentication = login.has_session();
        let mut action = login.receive(frame, monotonic());
        loop {
            action = match action {
                Action::Serve(frame) => return Verdict::Serve(frame),
                Action::Respond(response) => return Verdict::Respond(response),
                Action::Evaluate(token) => {
                    match evaluate(token, &image, &self.listener, self.address).await {
                        Ok(evaluated) => login.evaluated(evaluated, monotonic(), wall_clock().0),
                        Err(error) => return Verdict::Close(error.into(), None),
                    }
                }
                Action::Authenticated { response, identity, can_reauthenticate } => {
                    let credential = credential_of(&identity, login.mechanism());
                    self.session =
                        credential.map(|it| sessions.open(it, &image, self.session.take()));
                    let has_token = identity.token_id.is_some();
                    let principal = Principal::user(&identity.name).with_token(has_token);
                    let attempt = Attempt { is_reauthentication, ..self.attempt() };
                    self.listener.events.succeeded(attempt, &principal, has_token);
                    if is_reauthentication {
                        return Verdict::Respond(response.unwrap_or_default());
                    }
                    self.ticket = None;
                    if !can_reauthenticate {
                        self.listener.events.count(Counter::SuccessfulWithoutReauthentication);
                    }
                    return Verdict::Authenticated(principal, response);
                }
                Action::Fail { response, user, cause } => {
                    return Verdict::Close(self.fail(user.as_deref(), &cause).await, response);
                }
                Action::Expire => {
                    self.listener.events.expired(self.address);
                    return Verdict::Close(CloseReason::Closed, None);
                }
            };
        }
    }

    fn attempt(&self) -> Attempt {
        Attempt {
            address: self.address,
            mechanism: self.login.as_ref().and_then(Login::mechanism),
            is_reauthentication: self.login.as_ref().is_some_and(Login::has_session),
        }
    }

    /// Reports a failure, and delays the client's next attempt (KIP-306).
    async fn fail(&mut self, user: Option<&str>, cause: &str) -> CloseReason {
        self.listener.events.failed(self.attempt(), user, cause);
        tokio::time::sleep(self.listener.failure_delay).await;
        rejected()
    }
}

/// Reports a rejected token whose client disconnected instead of acknowledging the error.
impl Drop for Authenticator {
    fn drop(&mut self) {
        if let Some(error) = self.login.as_ref().and_then(Login::pending_failure) {
            self.listener.events.failed(self.attempt(), error.user.as_deref(), &error.cause);
        }
    }
}

/// Reports a connection that did not authenticate in time.
pub(crate) fn timed_out(listener: &ListenerSecurity, address: SocketAddr) {
    let cause = format!(
        "the client did not authenticate within kelda.authentication.timeout.ms: check that its \
         security.protocol is {}",
        listener.protocol().name()
    );
    listener.events.failed(Attempt::first(address), None, &cause);
}

async fn evaluate(
    token: Token,
    image: &MetadataImage,
    listener: &ListenerSecurity,
    address: SocketAddr,
) -> io::Result<Evaluated> {
    if token.blocks() {
        let permit = listener.pending.steps.permit(address.ip()).await.map_err(io::Error::other)?;
        return blocking(permit, move || token.evaluate(&(), wall_clock().0)).await;
    }
    Ok(paced(|| token.evaluate(&Stored(image), wall_clock().0)).await)
}

/// The credentials in the cluster metadata.
pub(crate) struct Stored<'a>(pub(crate) &'a MetadataImage);

impl Credentials for Stored<'_> {
    fn scram(&self, mechanism: Mechanism, user: &str) -> Option<ScramCredential> {
        let stored = self.0.scram().get(scram_code(mechanism)?, user)?;
        Some(ScramCredential {
            salt: stored.salt.to_vec(),
            stored_key: stored.stored_key.to_vec(),
            server_key: stored.server_key.to_vec(),
            iterations: u32::try_from(stored.iterations).ok()?,
        })
    }

    fn delegation_token(&self, token_id: &str) -> Option<DelegationToken> {
        let token = self.0.delegation_tokens().get(token_id)?;
        let owner = token.owner.strip_prefix("User:")?;
        Some(DelegationToken { owner: owner.to_owned(), expires_ms: token.expiration_timestamp_ms })
    }

    /// Kafka's metadata has no record for a cluster secret. A directory id is random and lasts as
    /// long as its disk, and only a principal that may list the users can read it. Before
    /// `metadata.version` 3.7-IV2 there is none, and a stored key takes its place.
    fn decoy(&self, mechanism: Mechanism) -> Option<Decoy> {
        let model = self.0.scram().first(scram_code(mechanism)?)?;
        let directory = self.0.brokers().find_map(|broker| broker.log_dirs.first());
        let secret = directory.map_or(&model.server_key[..], |it| it.0.as_bytes().as_slice());
        Some(Decoy { secret: secret.to_vec(), iterations: u32::try_from(model.iterations).ok()? })
    }

    /// Counts again only after a change. Comparing two images skips the parts that they share.
    fn salt_forms(&self, mechanism: Mechanism) -> Option<Arc<SaltForms>> {
        let (code, scram) = (scram_code(mechanism)?, self.0.scram());
        SALT_FORMS.with_borrow_mut(|cached| {
            let current = cached.remove(&code).filter(|(counted, _)| counted == scram);
            let forms = current.map(|(_, forms)| forms).unwrap_or_else(|| {
                let users = scram.iter().filter(|(other, ..)| *other == code);
                Arc::new(users.map(|(.., it)| (&*it.salt, it.iterations.unsigned_abs())).collect())
            });
            cached.insert(code, (scram.clone(), Arc::clone(&forms)));
            Some(forms)
        })
    }
}

fn credential_of(identity: &Identity, mechanism: Option<Mechanism>) -> Option<Credential> {
    Some(match &identity.token_id {
        Some(id) => Credential::Token(id.as_str().into()),
        None => Credential::User(scram_code(mechanism?)?, identity.name.as_str().into()),
    })
}

/// The number of a SCRAM mechanism in the metadata.
fn scram_code(mechanism: Mechanism) -> Option<i8> {
    match mechanism {
        Mechanism::ScramSha256 => Some(1),
        Mechanism::ScramSha512 => Some(2),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use controller::image::replay::Replay;
    use controller::records::MetadataRecord;
    use controller::records::metadata::DelegationTokenRecord;
    use protocol_compat::ids::Offset;

    use super::*;

    /// Kafka stores a token for an owner of any type.
    #[test]
    fn a_token_logs_in_only_if_its_owner_is_a_user() {
        for (owner, expected) in [("User:admin", Some("admin")), ("Group:admin", None)] {
            let record = DelegationTokenRecord {
                owner: owner.to_owned(),
                token_id: "id".to_owned(),
                ..Default::default()
            };
            let mut replay = Replay::default();
            replay.apply(Offset(0), &MetadataRecord::DelegationToken(record)).expect("a record");
            let token = Stored(replay.image()).delegation_token("id");
            assert_eq!(token.map(|token| token.owner).as_deref(), expected);
        }
    }
}
