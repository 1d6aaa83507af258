//! The web console: pages about the whole cluster and actions on it, rendered on the server.
//!
//! ```text
//! request > access.rs, sessions.rs > a thread > pages/ > Kafka's APIs, through the Backend
//!                                                      > registry.rs > the schema registry
//! ```
//!
//! The console is a Kafka client and has no authorization rules. The [`Backend`] authorizes each
//! of its requests with the user's principal.

mod access;
mod chart;
mod content;
mod decoder;
mod form;
mod format;
mod html;
mod listing;
mod login;
mod marks;
mod pages;
mod problem;
mod query;
mod record_json;
mod registry;
mod search;
mod server;
mod sessions;
mod steps;
mod threads;
mod tickets;

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

pub use self::threads::Threads;
pub use access::unknown_host;
use controller::acl::AclOperation;
use kafka_protocol::messages::ApiKey;
use kelda_client::registry::Transport;
pub use server::routes;

/// The broker that hosts the console.
pub trait Backend: Send + Sync {
    /// How clients authenticate on the broker's listeners.
    fn logins(&self) -> Logins;

    /// Checks a password, and returns the name of its principal and the longest session. May block.
    fn log_in(&self, user: &str, password: &str, visitor: &Visitor) -> Option<(String, Duration)>;

    /// A digest of all that decides whether this user's password is accepted. A session ends when
    /// the digest changes. Every page calls this, so it must not block.
    fn credentials_digest(&self, _user: &str) -> Vec<u8> {
        Vec::new()
    }

    /// Connects to the broker at `HOST:PORT` as `User:{user}`, whose browser is at `client`.
    ///
    /// # Errors
    /// No broker has this address, or no socket is available.
    fn connect(&self, user: &str, client: SocketAddr, broker: &str) -> io::Result<UnixStream>;

    /// The schema registry as this user may see it, or `None` if there is none. Every page calls
    /// this, so it must not block. The requests may block, and must have a timeout.
    fn schema_registry(
        &self,
        _user: &str,
        _client: SocketAddr,
    ) -> Option<Arc<dyn Transport + Send + Sync>> {
        None
    }

    /// A backend whose connections and registry also accept changes, or `None` if actions are off.
    /// `is_local` tells whether the browser runs on this machine.
    fn for_actions(&self, _is_local: bool) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Tells before a request whether the ACLs allow it. The request is still authorized itself.
    ///
    /// # Errors
    /// The reason of the denial, for the user.
    fn check_permission(
        &self,
        _user: &str,
        _client: SocketAddr,
        _permission: Permission<'_>,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Whether ACLs may hide resources from this user. Every page calls this, so it must not block.
    fn is_restricted(&self, _user: &str) -> bool {
        false
    }
}

/// What an action needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission<'a> {
    /// An operation on the cluster, for a request of this API.
    Cluster(ApiKey, AclOperation),
    /// An operation on a topic.
    Topic(ApiKey, AclOperation, &'a str),
    /// An operation on a group.
    Group(ApiKey, AclOperation, &'a str),
    /// A change of a subject in the schema registry.
    Subject(AclOperation, &'a str),
}

/// How clients authenticate on a broker's listeners.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Logins {
    /// Every client is anonymous.
    None,
    /// Some listener accepts a user name and a password.
    Passwords,
    /// With certificates, tokens or tickets.
    Other,
}

/// The configuration of the console.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The id of the broker that hosts the console.
    pub node_id: i32,
    /// The address by which [`Backend::connect`] reaches that broker.
    pub bootstrap: String,
    /// Whether everyone may use the console as `User:ANONYMOUS`.
    pub is_open: bool,
    /// The DNS names that a request may have as its host, besides `localhost`.
    pub hosts: Vec<String>,
}

/// What the listener knows about a connection. Each request must have it as an extension.
#[derive(Clone, Debug)]
pub struct Visitor {
    /// The address of the browser, or of a proxy.
    pub address: SocketAddr,
    /// Whether the connection has TLS.
    pub is_tls: bool,
    /// Whether the connection comes from an address of this machine.
    pub is_on_this_machine: bool,
    /// Whether the node has TLS for its clients, and so for this port.
    pub clients_use_tls: bool,
    /// The name of the principal of a verified client certificate.
    pub certificate: Option<String>,
    /// Whether the request has `kelda.admin.username` and its password.
    pub has_admin_login: bool,
}
