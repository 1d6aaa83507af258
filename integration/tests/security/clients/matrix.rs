//! The compatibility suite over TLS and SASL: see `integration/compat/README.md`.
//!
//! `KELDA_TEST_CELLS` selects the pairs whose `CLIENT/MODE` contains its text, with all features.
//! Without it, the pairs that `security.tsv` marks run a few features.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::compat::{Results, Said};
use integration::harness::{Kdc, Kind, Oidc, UNSECURED_VALIDATOR, repository, run};
use serde_json::{Value, json};

use super::rig::{PACKAGE, PASSWORD, Rig, Settings, login, outcome, properties, settings};

/// Installing a client may take minutes.
const LIMIT: Duration = Duration::from_secs(900);
const QUICK: [&str; 4] = ["create-topic", "produce-none", "transactions", "group-resume"];
const SERVICE: &str = "kafka/localhost";

/// A broker in one mode, and the settings of its clients in three dialects.
struct Mode {
    rig: Rig,
    listener: &'static str,
    java: Settings,
    librdkafka: Settings,
    json: Value,
    variables: Vec<(&'static str, String)>,
    provider: Option<Oidc>,
}

impl Mode {
    fn new(rig: Rig, listener: &'static str) -> Result<Self> {
        rig.add_user("alice", &["-o all --topic * --group * --transactional-id * --cluster"]);
        let (_, protocol) = rig.client(listener).remove(1);
        let mut java = settings(&[("security.protocol", &protocol)]);
        let (mut librdkafka, mut json) = (java.clone(), json!({ "protocol": protocol }));
        if protocol.ends_with("SSL") {
            // Java clients before 2.7 do not read PEM.
            let (ca, store) = (rig.path("ca.pem"), rig.path("ca.jks"));
            let mut keytool = Command::new("keytool");
            keytool.args(["-importcert", "-noprompt", "-storetype", "JKS", "-file", &ca]);
            run(keytool.args(["-keystore", &store, "-storepass", PASSWORD]), LIMIT)?;
            java.extend(settings(&[
                ("ssl.truststore.location", &store),
                ("ssl.truststore.password", PASSWORD),
            ]));
            librdkafka.extend(settings(&[("ssl.ca.location", &ca)]));
            json["ca"] = ca.into();
        }
        Ok(Self { rig, listener, java, librdkafka, json, variables: Vec::new(), provider: None })
    }

    /// A broker whose SASL_SSL listener has only this mechanism.
    fn with_mechanism(
        mechanism: &str,
        mut broker: Settings,
        variables: &[(&str, String)],
    ) -> Result<Self> {
        broker.extend(settings(&[("listener.name.secure.sasl.enabled.mechanisms", mechanism)]));
        let host = if mechanism == "GSSAPI" { "localhost" } else { "127.0.0.1" };
        let mut mode = Self::new(Rig::start_with(host, broker, variables), "SECURE")?;
        mode.java.extend(settings(&[("sasl.mechanism", mechanism)]));
        mode.librdkafka.extend(settings(&[("sasl.mechanism", mechanism)]));
        mode.json["mechanism"] = mechanism.into();
        Ok(mode)
    }

    fn with_password(listener: &'static str, mechanism: &str) -> Result<Self> {
        let mut mode = Self::new(Rig::start(&[]), listener)?;
        mode.java.extend(login(mechanism, "alice", PASSWORD));
        mode.librdkafka.extend(settings(&[
            ("sasl.mechanism", mechanism),
            ("sasl.username", "alice"),
            ("sasl.password", PASSWORD),
        ]));
        for (name, value) in [("mechanism", mechanism), ("user", "alice"), ("password", PASSWORD)] {
            mode.json[name] = value.into();
        }
        Ok(mode)
    }

    /// Runs `kelda` and then the selected clients of the mode `name`.
    fn check(&self, name: &str) -> Result<()> {
        self.rig.write("java.properties", &properties(&self.java));
        self.rig.write("librdkafka.properties", &properties(&self.librdkafka));
        let address = self.rig.address(self.listener);
        let line = format!("kelda topic create t -b {address} --command-config java.properties");
        let mut create = self.rig.command(&line);
        outcome(create.envs(self.variables.iter().cloned()), "").succeeded()?;

        let cells = std::env::var("KELDA_TEST_CELLS").ok();
        let mut failures = Vec::new();
        for client in selected(name, cells.as_deref()) {
            let result = self.run_client(client, if cells.is_some() { &[] } else { &QUICK });
            println!("{client}/{name}: {}", if result.is_ok() { "ok" } else { "FAILED" });
            failures.extend(result.err().map(|error| format!("{client}/{name}: {error:#}")));
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    fn run_client(&self, client: &str, features: &[&str]) -> Result<()> {
        let mut json = self.json.clone();
        if let Some(provider) = &self.provider {
            json["token"] = token(provider)?;
        }
        self.rig.write("settings.json", &json.to_string());
        let mut command = Command::new(repository().join("integration/compat/compat.sh"));
        command.args([self.rig.address(self.listener), client]).args(features);
        command.env("COMPAT_SECURITY", self.rig.path("")).envs(self.variables.iter().cloned());
        let printed = run(&command, LIMIT)?;
        let recorded = Results::recorded(client, Kind::selected())?.features;
        let due =
            recorded.iter().filter(|(it, _)| features.is_empty() || features.contains(&&**it));
        let due = due.map(|(feature, said)| match said {
            Said::Unsupported(why) => format!("{feature}\tunsupported\t{why}"),
            _ => format!("{feature}\tok"),
        });
        ensure!(
            due.collect::<Vec<_>>() == printed.lines().skip(1).collect::<Vec<_>>(),
            "{printed}"
        );
        Ok(())
    }

    /// Gives Java clients and Kelda an option of the JVM.
    fn set_java_option(&mut self, option: String) {
        self.variables.extend([("JAVA_TOOL_OPTIONS", option.clone()), ("KAFKA_OPTS", option)]);
    }
}

fn selected(mode: &str, cells: Option<&str>) -> Vec<&'static str> {
    let rows = include_str!("../../../compat/security.tsv").lines();
    let rows = rows.filter_map(|row| row.split_once('\t')).filter(|(client, modes)| {
        modes.split(' ').any(|listed| match cells {
            None => listed.strip_suffix('*') == Some(mode),
            Some(text) => {
                listed.trim_end_matches('*') == mode && format!("{client}/{mode}").contains(text)
            }
        })
    });
    let clients: Vec<_> = rows.map(|(client, _)| client).collect();
    assert!(cells.is_some() || !clients.is_empty(), "security.tsv marks no client for {mode}");
    clients
}

/// A token for clients that leave the exchange with the provider to the application.
fn token(provider: &Oidc) -> Result<Value> {
    let address = provider.issuer().replace("http://", "");
    // The login is alice:alice-secret.
    let (form, login) = ("grant_type=client_credentials", "YWxpY2U6YWxpY2Utc2VjcmV0");
    let mut stream = TcpStream::connect(&address)?;
    stream.set_read_timeout(Some(LIMIT))?;
    write!(
        stream,
        "POST /token HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\
         Authorization: Basic {login}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\n\r\n{form}",
        form.len()
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) = response.split_once("\r\n\r\n").context("an HTTP response")?;
    serde_json::from_str::<Value>(body)?.get("access_token").cloned().context(response)
}

#[test]
fn ssl() -> Result<()> {
    Mode::new(Rig::start(&[]), "SSL")?.check("ssl")
}

#[test]
fn mtls() -> Result<()> {
    let mut mode = Mode::new(Rig::start(&[]), "MTLS")?;
    let (pem, store) = (mode.rig.path("alice.pem"), mode.rig.path("alice.p12"));
    let mut openssl = Command::new("openssl");
    openssl.args(["pkcs12", "-export", "-in", &pem, "-out", &store]);
    run(openssl.args(["-passout", &format!("pass:{PASSWORD}")]), LIMIT)?;
    mode.java.extend(settings(&[
        ("ssl.keystore.type", "PKCS12"),
        ("ssl.keystore.location", &store),
        ("ssl.keystore.password", PASSWORD),
    ]));
    mode.librdkafka
        .extend(settings(&[("ssl.certificate.location", &pem), ("ssl.key.location", &pem)]));
    mode.json["identity"] = pem.into();
    mode.check("mtls")
}

#[test]
fn sasl_plaintext() -> Result<()> {
    Mode::with_password("SASL", "SCRAM-SHA-512")?.check("sasl-plaintext")
}

#[test]
fn plain() -> Result<()> {
    Mode::with_password("SECURE", "PLAIN")?.check("plain")
}

#[test]
fn scram_256() -> Result<()> {
    Mode::with_password("SECURE", "SCRAM-SHA-256")?.check("scram-256")
}

#[test]
fn scram_512() -> Result<()> {
    Mode::with_password("SECURE", "SCRAM-SHA-512")?.check("scram-512")
}

#[test]
fn oidc() -> Result<()> {
    let provider = Oidc::start();
    let variables = [("KAFKA_OPTS", provider.java_option())];
    let listener = provider.listener_settings("SECURE");
    let mut mode = Mode::with_mechanism("OAUTHBEARER", listener, &variables)?;
    mode.set_java_option(provider.java_option());
    mode.java.extend(provider.client_settings("alice"));
    mode.librdkafka.extend(settings(&[
        ("sasl.oauthbearer.method", "oidc"),
        ("sasl.oauthbearer.client.id", "alice"),
        ("sasl.oauthbearer.client.secret", "alice-secret"),
        ("sasl.oauthbearer.token.endpoint.url", &format!("{}/token", provider.issuer())),
    ]));
    mode.provider = Some(provider);
    mode.check("oidc")
}

#[test]
fn unsecured_jwt() -> Result<()> {
    let jaas = |user: &str| {
        let module = format!("{PACKAGE}.oauthbearer.OAuthBearerLoginModule");
        format!(r#"{module} required unsecuredLoginStringClaim_sub="{user}";"#)
    };
    let listener = settings(&[
        ("listener.name.secure.oauthbearer.sasl.jaas.config", &jaas("kafka")),
        (
            "listener.name.secure.oauthbearer.sasl.server.callback.handler.class",
            UNSECURED_VALIDATOR,
        ),
    ]);
    let mut mode = Mode::with_mechanism("OAUTHBEARER", listener, &[])?;
    mode.java.extend(settings(&[("sasl.jaas.config", &jaas("alice"))]));
    mode.librdkafka.extend(settings(&[
        ("enable.sasl.oauthbearer.unsecure.jwt", "true"),
        ("sasl.oauthbearer.config", "principal=alice"),
    ]));
    mode.check("unsecured-jwt")
}

#[test]
fn gssapi() -> Result<()> {
    let kdc = Kdc::start(&[SERVICE, "alice"]);
    let service = settings(&[("sasl.kerberos.service.name", "kafka")]);
    let jaas = settings(&[("listener.name.secure.gssapi.sasl.jaas.config", &kdc.jaas(SERVICE))]);
    let variables = [&kdc.environment()[..], &[("KAFKA_OPTS", kdc.java_option())]].concat();
    let mut mode = Mode::with_mechanism("GSSAPI", [service.clone(), jaas].concat(), &variables)?;
    mode.variables.extend(kdc.environment());
    mode.set_java_option(kdc.java_option());
    mode.java.extend([service, settings(&[("sasl.jaas.config", &kdc.jaas("alice"))])].concat());
    // librdkafka uses the ticket cache, and would otherwise run kinit itself.
    kdc.kinit("alice");
    mode.librdkafka.extend(settings(&[("sasl.kerberos.min.time.before.relogin", "0")]));
    for (name, value) in
        [("user", "alice"), ("realm", Kdc::REALM), ("keytab", &kdc.keytab("alice"))]
    {
        mode.json[name] = value.into();
    }
    mode.check("gssapi")
}
