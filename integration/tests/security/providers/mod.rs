//! GSSAPI and OAUTHBEARER against a real KDC and a real OpenID Connect provider.

mod brokers;
mod incomplete;
mod kerberos;
mod oauth;

use std::time::Duration;
use std::{env, fs, process, thread};

use integration::harness::{Kdc, run};
use integration::wire::batch::now_ms;
use kelda_sasl::{ClientConfig, Identity, ServerConfig, ServerStep};

type Settings = Vec<(String, String)>;

const LIMIT: Duration = Duration::from_secs(300);

/// Adds settings. A later one overrides an earlier one.
fn with(mut settings: Settings, more: &[(&str, &str)]) -> Settings {
    settings.extend(more.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    settings
}

fn lookup(settings: &Settings) -> impl Fn(&str) -> Option<String> {
    move |key| settings.iter().rfind(|(name, _)| name == key).map(|(_, value)| value.clone())
}

fn client(settings: &Settings) -> ClientConfig {
    ClientConfig::new(&lookup(settings), None).expect("valid client settings")
}

/// Logs in to a listener in this process.
fn login(client: &ClientConfig, server: &ServerConfig) -> anyhow::Result<Identity> {
    let mut server = server.start(client.mechanism()).expect("an enabled mechanism");
    let (mut client, mut reply) = (client.start("localhost"), Vec::new());
    loop {
        let message = client.step(&reply)?.expect("a message");
        match server.step(&message, &(), now_ms())? {
            ServerStep::Challenge(challenge) => reply = challenge,
            ServerStep::Done { response, identity } => {
                assert_eq!(client.step(&response), Ok(None));
                return Ok(identity);
            }
        }
    }
}

#[track_caller]
fn assert_fails(result: anyhow::Result<Identity>, cause: &str) {
    let error = result.expect_err(cause).to_string();
    assert!(error.contains(cause), "{error}");
}

/// Runs the current test in a child process, because the Kerberos library takes its configuration
/// from the environment.
fn with_kdc(principals: &[&str], test: impl FnOnce(&mut Kdc)) {
    if let Some(config) = env::var_os("KELDA_TEST_KRB5_CONFIG") {
        let mut kdc = Kdc::start(principals);
        fs::copy(kdc.path("krb5.conf"), config).expect("krb5.conf is copied");
        return test(&mut kdc);
    }
    let folder = tempfile::tempdir().expect("a directory");
    let config = folder.path().join("krb5.conf");
    let mut child = process::Command::new(env::current_exe().expect("the test binary"));
    child.args(["--exact", thread::current().name().expect("the test's name")]);
    child.env("KELDA_TEST_KRB5_CONFIG", &config).env("KRB5_CONFIG", &config);
    child.env("KRB5RCACHEDIR", folder.path()).env("KRB5CCNAME", folder.path().join("tickets"));
    let output = run(&child, LIMIT).expect("the test passes");
    assert!(output.contains(" 1 passed"), "the child ran no test");
}

fn kerberos_client(jaas: &str) -> Settings {
    with(Vec::new(), &[("sasl.kerberos.service.name", "kafka"), ("sasl.jaas.config", jaas)])
}
