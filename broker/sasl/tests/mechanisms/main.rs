//! Clients and listeners configured with Kafka's settings, talking to each other in memory.

mod configuration;
mod oauth;
mod passwords;

use std::time::SystemTime;

use kelda_sasl::{
    AuthError, ClientConfig, ConfigError, Credentials, Identity, JaasFile, ServerConfig, ServerStep,
};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const OAUTH: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";

/// Looks settings up in lines of `name=value`. The last line with a name wins.
fn lookup(properties: &str) -> impl Fn(&str) -> Option<String> {
    move |key| {
        let mut lines = properties.lines().rev();
        lines.find_map(|line| Some(line.trim().strip_prefix(key)?.strip_prefix('=')?.to_owned()))
    }
}

/// The listener named SECURE.
fn server(properties: &str, file: &str) -> Result<ServerConfig, ConfigError> {
    ServerConfig::new("SECURE", &lookup(properties), Some(&JaasFile::parse(file)?))
}

fn client(properties: &str) -> Result<ClientConfig, ConfigError> {
    ClientConfig::new(&lookup(properties), None)
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970").as_millis() as i64
}

fn login(
    client: &ClientConfig,
    server: &ServerConfig,
    credentials: &dyn Credentials,
) -> Result<Identity, AuthError> {
    let mut server = server.start(client.mechanism()).expect("an enabled mechanism");
    let mut client = client.start("localhost");
    let mut reply = Vec::new();
    loop {
        let message = client.step(&reply).expect("a valid challenge").expect("a message");
        match server.step(&message, credentials, now_ms())? {
            ServerStep::Challenge(challenge) => reply = challenge,
            ServerStep::Done { response, identity } => {
                assert_eq!(client.step(&response), Ok(None));
                assert!(client.is_complete());
                assert!(server.step(&message, credentials, now_ms()).is_err());
                return Ok(identity);
            }
        }
    }
}
