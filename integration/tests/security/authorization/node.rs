//! A node with an authorizer, and connections to it that log in with SASL/PLAIN.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes};
use integration::harness::{Broker, Kind, eventually, free_port_pair};
use integration::wire::Client;
use protocol_compat::api_table::ListenerKind;
use serde_json::{Value, json};

use super::codec::{Format, to_hex};
use super::normalise::{Normaliser, visit};
use super::schema::{self, Api, Apis};

/// The super user of the tests.
pub(crate) const ADMIN: &str = "admin";
/// Stands for a connection that has not logged in.
pub(crate) const UNAUTHENTICATED: &str = "";
/// Stands for the response when the node closes the connection instead.
pub(crate) const CLOSED: &str = "<connection closed>";
const PASSWORD: &str = "test-password";

pub(crate) fn api(name: &str) -> &'static Api {
    static APIS: LazyLock<Apis> = LazyLock::new(|| schema::load().expect("Kafka's schemas"));
    &APIS[name]
}

/// Every error code of a response except NONE.
pub(crate) fn errors(response: &Value) -> Vec<i64> {
    let mut codes = Vec::new();
    visit("", &mut response.clone(), &mut |field, value| {
        codes.extend(value.as_i64().filter(|code| *code != 0 && field.ends_with("ErrorCode")));
    });
    codes
}

/// The settings of a node whose first listener, on `port`, is a plaintext one for super users.
pub(crate) fn settings(port: u16, sasl_port: u16, users: &[&str]) -> Vec<(String, String)> {
    let passwords = users.iter().chain([&ADMIN]).map(|user| format!(" user_{user}=\"{PASSWORD}\""));
    let jaas = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"{ADMIN}\" password=\"{PASSWORD}\"{};",
        passwords.collect::<String>()
    );
    let brokers = format!("PLAINTEXT://127.0.0.1:{port},CLIENTS://127.0.0.1:{sasl_port}");
    let protocols = "PLAINTEXT:PLAINTEXT,CLIENTS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
    let settings = [
        ("listeners", &*format!("{brokers},CONTROLLER://127.0.0.1:{}", port + 1)),
        ("advertised.listeners", &brokers),
        ("listener.security.protocol.map", protocols),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.controller.protocol", "PLAIN"),
        ("listener.name.clients.plain.sasl.jaas.config", &jaas),
        ("listener.name.controller.plain.sasl.jaas.config", &jaas),
        ("connection.failed.authentication.delay.ms", "0"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:admin;User:ANONYMOUS"),
        // The fixture's records have timestamps of 1970.
        ("log.retention.ms", "-1"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    settings.into()
}

/// One connection. Requests and responses are JSON.
pub(crate) struct Session(Client);

/// A request whose response has not been read.
pub(crate) struct Pending {
    name: &'static str,
    format: Format,
}

impl Session {
    pub(crate) fn open(address: &str, user: &str, client_id: &str) -> Result<Self> {
        let mut session = Self(Client::connect(address)?.named(client_id));
        if user != UNAUTHENTICATED {
            let handshake = session.call("SaslHandshake", 1, &json!({"Mechanism": "PLAIN"}))?;
            let token = to_hex(format!("\0{user}\0{PASSWORD}").as_bytes());
            let login = session.call("SaslAuthenticate", 2, &json!({"AuthBytes": token}))?;
            ensure!(login["ErrorCode"] == 0, "{user} cannot log in: {handshake} {login}");
        }
        Ok(session)
    }

    pub(crate) fn call(
        &mut self,
        name: &'static str,
        version: i16,
        request: &Value,
    ) -> Result<Value> {
        let pending = self.send(name, version, request)?;
        self.receive(&pending)
    }

    pub(crate) fn send(
        &mut self,
        name: &'static str,
        version: i16,
        request: &Value,
    ) -> Result<Pending> {
        let api = api(name);
        let format = Format { version, flexible: api.flexible.contains(&version) };
        let mut body = Vec::new();
        format.encode(&api.request, request, &mut body).context(name)?;
        self.0.send_body(api.key, version, 1 + i16::from(format.flexible), &body)?;
        Ok(Pending { name, format })
    }

    /// Sends a body that Kafka's current schemas cannot express, and returns the response's body.
    pub(crate) fn call_raw(&mut self, key: i16, version: i16, body: &[u8]) -> Result<Bytes> {
        self.0.send_body(key, version, 1, body)?;
        Ok(self.0.read_frame()?.split_off(4))
    }

    pub(crate) fn receive(&mut self, pending: &Pending) -> Result<Value> {
        let frame = match self.0.read_frame() {
            Ok(frame) => frame,
            Err(error) => match error.downcast_ref().map(std::io::Error::kind) {
                Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
                    return Ok(CLOSED.into());
                }
                _ => return Err(error.context(pending.name)),
            },
        };
        let input = &mut &frame[..];
        input.try_get_i32()?;
        if pending.name != "ApiVersions" {
            // The tagged fields of the header.
            pending.format.decode(&[], input)?;
        }
        let response = pending.format.decode(&api(pending.name).response, input);
        ensure!(response.is_err() || input.is_empty(), "{} has trailing bytes", pending.name);
        response.context(pending.name)
    }

    /// Repeats a request until its response satisfies `condition`.
    pub(crate) fn until(
        &mut self,
        name: &'static str,
        version: i16,
        request: &Value,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        eventually(|| match self.call(name, version, request)? {
            response if condition(&response) => Ok(response),
            response => bail!("{name}: {response}"),
        })
    }

    /// Repeats a request until it succeeds.
    pub(crate) fn must(
        &mut self,
        name: &'static str,
        version: i16,
        request: &Value,
    ) -> Result<Value> {
        self.until(name, version, request, |it| it != CLOSED && errors(it).is_empty())
    }
}

/// A single node. Generated ids in its responses are replaced by aliases, and back in requests.
pub(crate) struct Node {
    pub(crate) broker: Broker,
    /// The address of the SASL listener.
    clients: String,
    sessions: BTreeMap<(String, bool), Session>,
    normaliser: Normaliser,
}

impl Node {
    pub(crate) fn start(kind: Kind, users: &[&str], extra: &[(&str, &str)]) -> Self {
        let sasl_port = free_port_pair();
        let broker = Broker::start_kind_by(kind, |port| {
            let mut settings = settings(port, sasl_port, users);
            settings.retain(|(name, _)| extra.iter().all(|(other, _)| name != other));
            settings.extend(extra.iter().map(|(name, value)| ((*name).into(), (*value).into())));
            settings
        });
        let (clients, normaliser) =
            (format!("127.0.0.1:{sasl_port}"), Normaliser::new("", sasl_port));
        Self { broker, clients, sessions: BTreeMap::new(), normaliser }
    }

    /// A new connection to the broker, on which ids are not replaced.
    pub(crate) fn login(&self, user: &str) -> Result<Session> {
        self.login_as(user, "test")
    }

    pub(crate) fn login_as(&self, user: &str, client_id: &str) -> Result<Session> {
        eventually(|| Session::open(&self.clients, user, client_id))
    }

    pub(crate) fn login_to_controller(&self, user: &str) -> Result<Session> {
        eventually(|| Session::open(&self.broker.controller(), user, "test"))
    }

    /// Sends a request on the user's connection, which stays open for the next call.
    pub(crate) fn call(
        &mut self,
        user: &str,
        listener: ListenerKind,
        name: &'static str,
        version: i16,
        request: &Value,
    ) -> Result<Value> {
        let key = (user.to_owned(), listener == ListenerKind::Controller);
        let mut session = match self.sessions.remove(&key) {
            Some(session) => session,
            None if key.1 => self.login_to_controller(user)?,
            None => self.login(user)?,
        };
        let mut request = request.clone();
        self.normaliser.resolve(&mut request);
        let mut response = session.call(name, version, &request)?;
        if response != CLOSED && user != UNAUTHENTICATED {
            self.sessions.insert(key, session);
        }
        self.normaliser.normalise(name, &mut response);
        Ok(response)
    }

    /// Repeats a request of the super user until its response satisfies `condition`.
    pub(crate) fn until(
        &mut self,
        name: &'static str,
        version: i16,
        request: &Value,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        eventually(|| match self.call(ADMIN, ListenerKind::Broker, name, version, request)? {
            response if condition(&response) => Ok(response),
            response => bail!("{:?} {name}: {response}", self.broker.kind()),
        })
    }

    /// Repeats a request of the super user until it succeeds.
    pub(crate) fn must(
        &mut self,
        name: &'static str,
        version: i16,
        request: &Value,
    ) -> Result<Value> {
        self.until(name, version, request, |it| it != CLOSED && errors(it).is_empty())
    }

    /// Closes the connections of a user.
    pub(crate) fn log_out(&mut self, user: &str) {
        self.sessions.retain(|(other, _), _| other != user);
    }
}
