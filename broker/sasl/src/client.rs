//! The login of a client or of a node, and the client side of one authentication.

use std::sync::Arc;
use std::{fmt, mem};

use aws_lc_rs::hmac::Tag;
use zeroize::Zeroizing;

use crate::error::quoted;
use crate::login::{self, LOGIN_HANDLER, Login};
use crate::scram::{self, Hash};
use crate::settings::Settings;
use crate::{
    ClientError, ConfigError, JaasFile, Lookup, Mechanism, aws, gssapi, http, oauth, plain,
};

enum Credential {
    /// The whole message.
    Plain(Zeroizing<Vec<u8>>),
    Scram(scram::client::Client),
    OAuth(Arc<oauth::login::Client>),
    Gssapi(gssapi::Client),
    Aws(aws::Client),
}

/// How to log in. Clones share the cached salted passwords, tokens and tickets.
#[derive(Clone)]
pub struct ClientConfig {
    mechanism: Mechanism,
    credential: Arc<Credential>,
}

impl ClientConfig {
    /// Reads a client's properties: `sasl.mechanism`, and `sasl.jaas.config` or the file's
    /// `KafkaClient` section. It also knows the properties of librdkafka's OIDC login, and those of
    /// Amazon's and Strimzi's classes. This reads files but does not use the network.
    pub fn new(get: Lookup, file: Option<&JaasFile>) -> Result<Self, ConfigError> {
        let settings = Settings::of_client(get);
        let of_token = |credential| Self {
            mechanism: Mechanism::OAuthBearer,
            credential: Arc::new(credential),
        };
        let of_aws = |is_oauth| aws::Client::new(is_oauth, &settings, file).map(Credential::Aws);
        let mechanism = match settings.find("sasl.mechanism") {
            Some(setting) if setting.value == aws::MECHANISM => return of_aws(false).map(of_token),
            Some(setting) => setting
                .mechanism(&setting.value)
                .map_err(|error| setting.error(format!("{}, {}", error.reason, aws::MECHANISM)))?,
            None => Mechanism::Gssapi,
        };
        if mechanism == Mechanism::OAuthBearer {
            if settings.text(LOGIN_HANDLER).is_some_and(|it| it == aws::OAUTH_HANDLER) {
                return of_aws(true).map(of_token);
            }
            if let Some(client) = oauth::dialects::client(&settings, file)? {
                return Ok(of_token(Credential::OAuth(Arc::new(client))));
            }
        }
        Self::from_settings(mechanism, &settings, file)
    }

    /// Reads a node's login to the listener of that name on other nodes.
    pub fn for_listener(
        listener: &str,
        mechanism: Mechanism,
        get: Lookup,
        file: Option<&JaasFile>,
    ) -> Result<Self, ConfigError> {
        let settings = Settings::of_listener(listener, get).with_mechanism(Some(mechanism));
        Self::from_settings(mechanism, &settings, file)
    }

    /// A PLAIN or SCRAM login.
    pub fn with_password(
        mechanism: Mechanism,
        user: &str,
        password: &str,
    ) -> Result<Self, ConfigError> {
        if matches!(mechanism, Mechanism::OAuthBearer | Mechanism::Gssapi) {
            let reason = format!("{mechanism} does not take a user name and password");
            return Err(ConfigError::new("sasl.mechanism", reason));
        }
        let credential = Credential::password(mechanism, user, password, false);
        Ok(Self { mechanism, credential: Arc::new(credential) })
    }

    /// A SCRAM login with a delegation token. `None` for other mechanisms.
    pub fn with_token(mechanism: Mechanism, token_id: &str, hmac: &str) -> Option<Self> {
        let client = scram::client::Client::new(Hash::of(mechanism)?, token_id, hmac, true);
        Some(Self { mechanism, credential: Arc::new(Credential::Scram(client)) })
    }

    fn from_settings(
        mechanism: Mechanism,
        settings: &Settings,
        file: Option<&JaasFile>,
    ) -> Result<Self, ConfigError> {
        let login = Login::select(settings, file)?;
        login::check_client_handler(settings, mechanism)?;
        let handler = login::login_handler(settings, mechanism)?;
        let credential = match mechanism {
            Mechanism::Plain | Mechanism::ScramSha256 | Mechanism::ScramSha512 => {
                let (user, password) = login.password(mechanism)?;
                let token = login.entries(mechanism).any(|entry| entry.is_true("tokenauth"));
                Credential::password(mechanism, user, password, token)
            }
            Mechanism::OAuthBearer => {
                Credential::OAuth(Arc::new(oauth::login::Client::new(handler, settings, &login)?))
            }
            Mechanism::Gssapi => Credential::Gssapi(gssapi::Client::new(settings, &login)?),
        };
        Ok(Self { mechanism, credential: Arc::new(credential) })
    }

    /// The mechanism. AWS_MSK_IAM, which no listener has, counts as OAUTHBEARER here.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// The name to request in SaslHandshake.
    pub fn mechanism_name(&self) -> &'static str {
        match &*self.credential {
            Credential::Aws(client) if !client.is_oauth => aws::MECHANISM,
            _ => self.mechanism.name(),
        }
    }

    /// Whether the login is a signature with the keys of AWS.
    pub fn is_aws(&self) -> bool {
        matches!(*self.credential, Credential::Aws(_))
    }

    /// The same login as the value of an HTTP `Authorization` header, or `None` for Kerberos and
    /// AWS. This may call the token endpoint.
    pub fn http_authorization(&self) -> Result<Option<String>, ClientError> {
        Ok(match &*self.credential {
            Credential::Plain(message) => {
                let user_info = String::from_utf8_lossy(&message[1..]).replacen('\0', ":", 1);
                Some(http::basic(&Zeroizing::new(user_info)))
            }
            Credential::Scram(client) => Some(http::basic(&client.user_info())),
            Credential::OAuth(client) => oauth::parse_message(client.message()?.as_bytes())
                .map(|(_, token)| format!("Bearer {token}")),
            Credential::Gssapi(_) | Credential::Aws(_) => None,
        })
    }

    /// Starts an authentication. Kerberos derives the server's principal from `host`, and AWS signs it.
    pub fn start(&self, host: &str) -> ClientSession {
        let state = match &*self.credential {
            Credential::OAuth(client) => client.cached().map_or(State::Start, State::HasToken),
            _ => State::Start,
        };
        ClientSession { config: self.clone(), host: host.to_owned(), state }
    }
}

impl fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClientConfig").field(&self.mechanism).finish()
    }
}

impl Credential {
    fn password(mechanism: Mechanism, user: &str, password: &str, token: bool) -> Self {
        match Hash::of(mechanism) {
            Some(hash) => Self::Scram(scram::client::Client::new(hash, user, password, token)),
            None => Self::Plain(Zeroizing::new(plain::message(user, password))),
        }
    }
}

enum State {
    Start,
    /// The server's last response is due.
    Sent,
    ScramFirst {
        nonce: String,
    },
    ScramFinal {
        signature: Tag,
    },
    /// The first step sends a cached token.
    HasToken(oauth::login::Message),
    /// The server's error has been acknowledged.
    Rejected(ClientError),
    Gssapi(gssapi::Initiated),
    Complete,
    Failed,
}

/// The client side of one authentication.
pub struct ClientSession {
    config: ClientConfig,
    host: String,
    state: State,
}

impl ClientSession {
    /// Whether the next step may block: it derives a key, or asks for a token, a ticket or keys.
    pub fn blocks(&self) -> bool {
        // A SCRAM challenge may bring a salt that is not cached.
        matches!(
            (&*self.config.credential, &self.state),
            (_, State::ScramFirst { .. })
                | (Credential::OAuth(_) | Credential::Gssapi(_) | Credential::Aws(_), State::Start)
        )
    }

    /// Whether the client needs no further message. GSSAPI is complete when it returns its last
    /// message, to which the server does not respond in the framing of SaslHandshake v0.
    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::Complete)
    }

    /// Processes the server's last message, which is empty at first. Returns the message to send,
    /// or `None` when the authentication has succeeded.
    pub fn step(&mut self, challenge: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        let state = mem::replace(&mut self.state, State::Failed);
        let (state, message) = match (&*self.config.credential, state) {
            (Credential::Plain(message), State::Start) => (State::Sent, Some(message.to_vec())),
            (Credential::Scram(client), State::Start) => {
                let nonce = scram::random_text();
                let message = client.first(&nonce);
                (State::ScramFirst { nonce }, Some(message))
            }
            (Credential::Scram(client), State::ScramFirst { nonce }) => {
                let (message, signature) = client.prove(&nonce, challenge)?;
                (State::ScramFinal { signature }, Some(message))
            }
            (_, State::ScramFinal { signature }) => {
                scram::client::verify(&signature, challenge)?;
                (State::Complete, None)
            }
            (Credential::OAuth(client), State::Start) => {
                (State::Sent, Some(client.message()?.as_bytes().to_vec()))
            }
            (_, State::HasToken(message)) => (State::Sent, Some(message.as_bytes().to_vec())),
            (Credential::Aws(client), State::Start) => {
                (State::Sent, Some(client.message(&self.host)?))
            }
            // A failure has an error code. MSK sends a request id with a success, and some services
            // send data after PLAIN, which Java's client and librdkafka ignore too.
            (
                Credential::Plain(_) | Credential::Aws(aws::Client { is_oauth: false, .. }),
                State::Sent,
            ) => (State::Complete, None),
            (credential, State::Sent) if !challenge.is_empty() => {
                if let Credential::OAuth(client) = credential {
                    client.rejected();
                }
                let error = quoted(&String::from_utf8_lossy(challenge));
                let error = ClientError::fatal(format!("the server rejected the token: {error}"));
                (State::Rejected(error), Some(oauth::SEPARATOR.into()))
            }
            (_, State::Rejected(error)) => return Err(error),
            (Credential::Gssapi(client), State::Start) => {
                let (initiated, token) = client.first(&self.host)?;
                (State::Gssapi(initiated), Some(token))
            }
            (_, State::Gssapi(initiated)) => {
                let (initiated, token) = initiated.next(challenge)?;
                (initiated.map_or(State::Complete, State::Gssapi), Some(token))
            }
            (_, State::Sent | State::Complete) if challenge.is_empty() => (State::Complete, None),
            _ => return Err(ClientError::fatal("the server sent an unexpected SASL message")),
        };
        self.state = state;
        Ok(message)
    }
}

impl fmt::Debug for ClientSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClientSession").field(&self.config.mechanism).finish()
    }
}
