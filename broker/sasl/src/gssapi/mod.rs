//! GSSAPI (RFC 4752): Kerberos authentication without a security layer.
//!
//! The options of `Krb5LoginModule` select the keytab or ticket cache. The library renews tickets
//! from the keytab when a login needs them. Steps read files and call the KDC, so they block.

mod library;
mod rules;

use std::path::Path;
use std::sync::Mutex;
use std::{env, fs};

pub use rules::PrincipalRules;

use self::library::{Context, Credential, Error, Library, Name, Usage};
use crate::jaas::Entry;
use crate::login::Login;
use crate::settings::Settings;
use crate::{AuthError, ClientError, ConfigError, Identity, Mechanism, java, lock, scram};

const RULES: &str = "sasl.kerberos.principal.to.local.rules";
const SERVICE_NAME: &str = "sasl.kerberos.service.name";
const CONFIG_PROPERTY: &str = "java.security.krb5.conf";
/// The offer and the choice of "no security layer", with a maximum message size of 0.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The file that `-Djava.security.krb5.conf` in `KAFKA_OPTS` names, unless `KRB5_CONFIG` is set.
///
/// MIT Kerberos reads only that variable. A program sets it to this value before it starts threads.
pub fn kerberos_config() -> Option<String> {
    java::property(CONFIG_PROPERTY).filter(|_| env::var_os("KRB5_CONFIG").is_none())
}

fn library(login: &Login) -> Result<&'static Library, ConfigError> {
    if kerberos_config().is_some() {
        return Err(ConfigError::new(CONFIG_PROPERTY, "set KRB5_CONFIG to the same file"));
    }
    if java::property("java.security.krb5.kdc").is_some() {
        let reason = "is not supported; name the KDC in krb5.conf";
        return Err(ConfigError::new("java.security.krb5.kdc", reason));
    }
    Library::get().map_err(|reason| login.error(reason))
}

/// A keytab or ticket cache option. Java also takes a `file:` URL.
fn file_option(entry: &Entry, name: &str) -> Option<String> {
    let value = entry.option(name)?;
    let url = value.strip_prefix("file://").or_else(|| value.strip_prefix("file:"));
    Some(url.unwrap_or(value).to_owned())
}

/// A warning if the library's default replay cache cannot be written. `krb5.conf` may name another.
fn check_replay_cache() -> Option<String> {
    let directory = env::var("KRB5RCACHEDIR").or_else(|_| env::var("TMPDIR"));
    let directory = directory.as_deref().unwrap_or("/var/tmp");
    let probe = Path::new(directory).join(format!("kelda-{}", scram::random_text()));
    let error = fs::File::create_new(&probe).and_then(|_| fs::remove_file(&probe)).err()?;
    Some(format!(
        "GSSAPI logins fail without a replay cache, and {directory} is not writable: {error}. Set \
         KRB5RCACHEDIR to a writable directory"
    ))
}

/// The GSSAPI mechanism of a listener.
pub(crate) struct Server {
    library: &'static Library,
    /// `None` accepts tickets for every principal in the keytab.
    principal: Option<String>,
    keytab: Option<String>,
    rules: PrincipalRules,
}

/// The state between a client's messages.
pub(crate) struct Accepted {
    context: Context,
    principal: String,
    offered: bool,
}

/// The server's response to a message.
pub(crate) enum Reply {
    Challenge(Accepted, Vec<u8>),
    Done(Identity),
}

fn rejected(error: Error) -> AuthError {
    AuthError::invalid(Mechanism::Gssapi, error.text)
}

impl Server {
    pub(crate) fn new(
        settings: &Settings,
        login: &Login,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let entry = login.entry(Mechanism::Gssapi)?;
        let (Some(principal), true) = (entry.option("principal"), entry.is_true("useKeyTab"))
        else {
            return Err(
                login.error("a GSSAPI listener needs the options useKeyTab=true and principal")
            );
        };
        let library = library(login)?;
        let rules = settings.with_mechanism(None).text(RULES);
        let realm = library.default_realm().unwrap_or_default();
        let server = Self {
            library,
            principal: (principal != "*").then(|| principal.to_owned()),
            keytab: file_option(entry, "keyTab"),
            rules: PrincipalRules::parse(rules.as_deref().unwrap_or("DEFAULT"), &realm)
                .map_err(|reason| ConfigError::new(RULES, reason))?,
        };
        server
            .credential()
            .map_err(|e| login.error(format!("cannot use the keytab: {}", e.text)))?;
        warnings.extend(check_replay_cache());
        Ok(server)
    }

    /// Each login reads the keytab, so keys can be rotated without a restart.
    fn credential(&self) -> Result<Credential, Error> {
        let store = self.keytab.as_deref().map(|keytab| (c"keytab", keytab));
        self.library.credential(self.principal.as_deref(), Usage::Accept, store.as_slice())
    }

    /// Verifies the client's ticket.
    pub(crate) fn first(&self, token: &[u8]) -> Result<Reply, AuthError> {
        let accepted = self.credential().and_then(|it| Context::accept(&it, token));
        let (context, principal, reply) = accepted.map_err(rejected)?;
        let accepted = Accepted { context, principal, offered: false };
        if reply.is_empty() {
            self.next(accepted, &[])
        } else {
            Ok(Reply::Challenge(accepted, reply))
        }
    }

    /// Negotiates the security layer. As in Kafka, the client's authorization id is ignored.
    pub(crate) fn next(&self, mut accepted: Accepted, message: &[u8]) -> Result<Reply, AuthError> {
        let principal = &accepted.principal;
        let failed = |error: Error| rejected(error).of_user(principal);
        if !accepted.offered {
            if !message.is_empty() {
                return Err(failed("expected an empty GSSAPI message".into()));
            }
            let offer = accepted.context.wrap(&NO_LAYER).map_err(failed)?;
            return Ok(Reply::Challenge(Accepted { offered: true, ..accepted }, offer));
        }
        let [0 | 1, _, _, _, ..] = accepted.context.verify(message).map_err(failed)?[..] else {
            return Err(failed("the client chose a SASL security layer; use TLS instead".into()));
        };
        let name = self.rules.apply(principal);
        let name = name.map_err(|reason| failed(format!("{RULES}: {reason}").as_str().into()))?;
        Ok(Reply::Done(Identity::user(name)))
    }
}

/// A Kerberos login, shared by all connections.
pub(crate) struct Client {
    library: &'static Library,
    service: String,
    principal: Option<String>,
    /// Whether to try a ticket cache first, and which one if not the default.
    ticket_cache: Option<Option<String>>,
    /// The keytab, and the in-memory cache for the tickets obtained with it.
    keytab: Option<(String, String)>,
    /// Serialises logins, so that only one refills the cache.
    logging_in: Mutex<()>,
}

/// The client's state between the server's messages.
pub(crate) struct Initiated {
    context: Context,
    credential: Credential,
    server: Name,
    confirmed: bool,
}

fn failed(error: Error) -> ClientError {
    let message = format!("Kerberos authentication failed: {}", error.text);
    ClientError { message, retriable: error.kdc_unreachable }
}

impl Client {
    pub(crate) fn new(settings: &Settings, login: &Login) -> Result<Self, ConfigError> {
        let entry = login.entry(Mechanism::Gssapi)?;
        let service = match (entry.option("serviceName"), settings.text(SERVICE_NAME)) {
            (Some(option), Some(setting)) if option != setting => {
                return Err(ConfigError::new(
                    SERVICE_NAME,
                    "differs from the JAAS option serviceName",
                ));
            }
            (Some(option), _) => option.to_owned(),
            (None, setting) => {
                setting.ok_or_else(|| ConfigError::new(SERVICE_NAME, "must be set"))?
            }
        };
        let keytab = file_option(entry, "keyTab").filter(|_| entry.is_true("useKeyTab"));
        let ticket_cache =
            entry.is_true("useTicketCache").then(|| file_option(entry, "ticketCache"));
        if keytab.is_none() && ticket_cache.is_none() {
            let reason =
                "GSSAPI needs the options useKeyTab=true and keyTab, or useTicketCache=true";
            return Err(login.error(reason));
        }
        Ok(Self {
            library: library(login)?,
            service,
            principal: entry.option("principal").filter(|it| *it != "*").map(str::to_owned),
            ticket_cache,
            keytab: keytab.map(|keytab| (keytab, format!("MEMORY:{}", scram::random_text()))),
            logging_in: Mutex::default(),
        })
    }

    fn credential(&self) -> Result<Credential, Error> {
        let acquire = |store: &[_]| {
            self.library.credential(self.principal.as_deref(), Usage::Initiate, store)
        };
        let cached = self
            .ticket_cache
            .as_ref()
            .map(|cache| acquire(cache.as_deref().map(|cache| (c"ccache", cache)).as_slice()));
        match (cached, &self.keytab) {
            (None | Some(Err(_)), Some((keytab, memory))) => {
                acquire(&[(c"client_keytab", keytab), (c"ccache", memory)])
            }
            (cached, _) => cached.unwrap_or_else(|| Err("no keytab or ticket cache".into())),
        }
    }

    /// Gets a ticket for the service on `host`, and returns the first token.
    pub(crate) fn first(&self, host: &str) -> Result<(Initiated, Vec<u8>), ClientError> {
        let _serialised = lock(&self.logging_in);
        let credential = self.credential().map_err(failed)?;
        let initiate = |server: Result<Name, Error>| {
            let server = server?;
            Context::initiate(&credential, &server).map(|(context, token)| (server, context, token))
        };
        // Java does no reverse lookup, so the host is tried as written before it is canonicalised.
        let exact = self.library.principal(&format!("{}/{}", self.service, host.to_lowercase()));
        let initiated = initiate(exact).or_else(|error| match error.kdc_unreachable {
            true => Err(error),
            false => initiate(self.library.service(&self.service, host)),
        });
        let (server, context, token) = initiated.map_err(failed)?;
        Ok((Initiated { context, credential, server, confirmed: false }, token))
    }
}

impl Initiated {
    /// Returns the next message, and the state unless that message is the last.
    pub(crate) fn next(mut self, challenge: &[u8]) -> Result<(Option<Self>, Vec<u8>), ClientError> {
        if !self.confirmed {
            self.context.confirm(&self.credential, &self.server, challenge).map_err(failed)?;
            return Ok((Some(Self { confirmed: true, ..self }), Vec::new()));
        }
        match self.context.verify(challenge).map_err(failed)?[..] {
            [layers, _, _, _] if layers & NO_LAYER[0] != 0 => {
                Ok((None, self.context.wrap(&NO_LAYER).map_err(failed)?))
            }
            _ => Err(failed("the server requires a SASL security layer".into())),
        }
    }
}
