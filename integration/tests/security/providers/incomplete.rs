//! Secured set-ups in which one line is missing or misspelt. No client may gain anything.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use integration::harness::{build_kelda, run};
use integration::wire::batch::now_ms;
use integration::wire::router::create_request;
use kelda_client::Security;
use protocol_compat::ErrorCode;
use serde_json::{Value, json};

use super::{LIMIT, Settings, with, with_kdc};
use crate::security::clients::rig::{PACKAGE, login, properties, settings};
use crate::security::listeners::node::{Node, Pki};

/// What a client gets from a listener.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Access {
    Nothing,
    Login,
    Topic,
}

struct SetUp<'a> {
    pki: &'a Pki,
    /// The name and the protocol of the clients' listener.
    protocol: &'static str,
    /// The lines besides those that all set-ups have.
    lines: Settings,
    /// The logins of a user whom the ACLs allow, and of bob, whom they deny.
    users: [Settings; 2],
    /// Logins that must fail.
    forged: Vec<Settings>,
}

fn certificate(pki: &Pki, user: &str) -> Result<Settings> {
    Ok(settings(&[("ssl.keystore.location", &pki.issue(user, &format!("CN={user}"))?)]))
}

impl SetUp<'_> {
    fn all_lines(&self, node: &Node) -> Result<Settings> {
        let (protocol, controller) = (self.protocol, node.address("CONTROLLER"));
        let common = [
            ("controller.quorum.voters", &*format!("1@{controller}")),
            ("controller.listener.names", "CONTROLLER"),
            ("listeners", &node.list(&[protocol, "CONTROLLER"])),
            ("listener.security.protocol.map", &format!("{protocol}:{protocol},CONTROLLER:SSL")),
            ("listener.name.controller.ssl.client.auth", "required"),
            ("ssl.keystore.location", &self.pki.issue("node", "CN=node")?),
            ("ssl.truststore.location", &self.pki.path("ca")),
            ("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:admin;User:node"),
        ];
        Ok(with(self.lines.clone(), &common))
    }

    fn client(&self, protocol: &str, login: &Settings) -> Result<Security> {
        let login = Vec::from_iter(login.iter().map(|(name, value)| (&**name, &**value)));
        self.pki.client(protocol, &login)
    }

    /// The allowed user, bob, and clients without a valid login.
    fn clients(&self, public: &Pki) -> Result<Vec<Security>> {
        let logins = self.users.iter().chain(&self.forged);
        let mut clients = Vec::from_iter(logins.map(|login| self.client(self.protocol, login)));
        clients.extend([
            self.client("SSL", &certificate(self.pki, "bob")?),
            self.client("SSL", &certificate(public, "admin")?),
            self.client("SSL", &Vec::new()),
            Ok(Security::from_properties([("security.protocol", "PLAINTEXT")])?),
        ]);
        clients.into_iter().collect()
    }

    /// What each client gets from the clients' listener, and from the controller's.
    fn survey(&self, node: &Node, clients: &[Security]) -> Vec<[Access; 2]> {
        let request = create_request("payroll", &[&[1]], &[]).with_validate_only(true);
        let access = |listener, client| {
            let response = node.connect(listener, client).and_then(|mut it| Ok(it.call(&request)?));
            match response.map(|it| it.topics[0].error_code) {
                Err(_) => Access::Nothing,
                Ok(code) if code == ErrorCode::TopicAuthorizationFailed.code() => Access::Login,
                Ok(_) => Access::Topic,
            }
        };
        let listeners = [self.protocol, "CONTROLLER"];
        clients.iter().map(|client| listeners.map(|name| access(name, client))).collect()
    }

    /// Stores the users and the ACLs through the controller's listener.
    fn provision(&self, node: &Node) -> Result<()> {
        let ca = self.pki.path("ca");
        let admin = [("security.protocol", "SSL"), ("ssl.truststore.location", &*ca)];
        fs::write(node.file("admin"), properties(&with(certificate(self.pki, "admin")?, &admin)))?;
        let verbs = ["allow * -o all --topic payroll", "deny bob -o all --topic payroll"];
        for words in verbs {
            let mut command = Command::new(build_kelda());
            command.arg("acl").args(words.split(' ')).args(["-b", &node.address("CONTROLLER")]);
            run(command.arg("--command-config").arg(node.file("admin")), LIMIT)?;
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let (public, mut node) = (Pki::new()?, Node::new(1, self.pki, &[])?);
        node.environment.push(("SSL_CERT_FILE".to_owned(), public.path("ca")));
        let (lines, clients) = (self.all_lines(&node)?, self.clients(&public)?);
        let (data, template) = (node.file("data"), node.file("template"));
        let configure = |node: &mut Node, lines: &Settings| {
            node.clear();
            node.set(&Vec::from_iter(lines.iter().map(|(name, value)| (&**name, &**value))));
            node.set(&[
                ("log.dirs", &data.display().to_string()),
                ("kelda.admin.listener", &node.address("admin")),
                ("kelda.cores", "1"),
                ("kelda.journal.bytes", "0"),
                ("connection.failed.authentication.delay.ms", "0"),
            ]);
        };
        configure(&mut node, &lines);
        let users = ["alice", "bob"].map(|it| format!("SCRAM-SHA-512=[name={it},password={it}]"));
        node.format(&["--add-scram", &users[0], "--add-scram", &users[1]])?;
        node.start()?;
        self.provision(&node)?;
        node.stop()?;
        fs::rename(&data, &template)?;

        // `None` if the node does not start.
        let mut survey = |lines: &Settings| -> Result<_> {
            run(Command::new("cp").arg("-a").arg(&template).arg(&data), LIMIT)?;
            configure(&mut node, lines);
            let mut access = None;
            if node.start().is_ok() {
                access = Some(self.survey(&node, &clients));
                node.stop()?;
            } else {
                ensure!(node.log().contains("configuration"), "{}", node.log());
            }
            fs::remove_dir_all(&data)?;
            Ok(access)
        };
        let whole = survey(&lines)?.expect("the whole set-up starts");
        assert_eq!([whole[0][0], whole[1][0]], [Access::Topic, Access::Login]);
        assert!(whole[2..].as_flattened().iter().all(|it| *it < Access::Topic), "{whole:?}");
        for (at, (name, _)) in lines.iter().enumerate() {
            let mut changed = lines.clone();
            for letter in [1, name.len() / 2, name.len() - 1] {
                changed[at].0 = [&name[..letter], &name[letter + 1..]].concat();
                assert_eq!(survey(&changed)?, None, "with {}", changed[at].0);
            }
            changed.remove(at);
            let Some(access) = survey(&changed)? else { continue };
            let mut pairs = access.as_flattened().iter().zip(whole.as_flattened());
            assert!(
                pairs.all(|(now, was)| now <= was),
                "without {name}: {access:?}, not {whole:?}"
            );
        }
        Ok(())
    }
}

#[test]
fn mutual_tls() -> Result<()> {
    let pki = &Pki::new()?;
    let lines = settings(&[("listener.name.ssl.ssl.client.auth", "required")]);
    let users = [certificate(pki, "alice")?, certificate(pki, "bob")?];
    SetUp { pki, protocol: "SSL", lines, users, forged: Vec::new() }.check()
}

#[test]
fn scram() -> Result<()> {
    let pki = &Pki::new()?;
    let jaas = format!("{PACKAGE}.scram.ScramLoginModule required;");
    let lines = settings(&[
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
        ("listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config", &jaas),
    ]);
    let users = ["alice", "bob"].map(|user| login("SCRAM-SHA-512", user, user));
    let forged = vec![login("SCRAM-SHA-512", "alice", "bob"), login("PLAIN", "admin", "admin")];
    SetUp { pki, protocol: "SASL_SSL", lines, users, forged }.check()
}

#[test]
fn oauth() -> Result<()> {
    let (pki, key) = (&Pki::new()?, Ed25519KeyPair::generate()?);
    let url = |name: &str, content: &str| {
        fs::write(pki.path(name), content).map(|()| format!("file://{}", pki.path(name)))
    };
    let base64 = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let jwk = json!({"kty": "OKP", "crv": "Ed25519", "x": base64(key.public_key().as_ref())});
    let (class, prefix) = (format!("{PACKAGE}.oauthbearer"), "listener.name.sasl_ssl.oauthbearer");
    let module = format!("{class}.OAuthBearerLoginModule required");
    let lines = settings(&[
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        (&format!("{prefix}.sasl.jaas.config"), &format!("{module};")),
        (
            &format!("{prefix}.sasl.server.callback.handler.class"),
            &format!("{class}.OAuthBearerValidatorCallbackHandler"),
        ),
        ("sasl.oauthbearer.jwks.endpoint.url", &url("keys", &json!({"keys": [jwk]}).to_string())?),
        ("sasl.oauthbearer.expected.issuer", "idp"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
    ]);
    let signed = |user: &str, issuer: &str, audience: &str| -> Result<Settings> {
        let now = now_ms() / 1000;
        let claims =
            json!({"sub": user, "iss": issuer, "aud": audience, "iat": now, "exp": now + 3600});
        let part = |value: Value| base64(value.to_string().as_bytes());
        let text = format!("{}.{}", part(json!({"alg": "EdDSA"})), part(claims));
        let token = format!("{text}.{}", base64(key.sign(text.as_bytes()).as_ref()));
        Ok(settings(&[
            ("sasl.mechanism", "OAUTHBEARER"),
            ("sasl.jaas.config", &format!("{module};")),
            (
                "sasl.login.callback.handler.class",
                &format!("{class}.OAuthBearerLoginCallbackHandler"),
            ),
            (
                "sasl.oauthbearer.token.endpoint.url",
                &url(&[user, issuer, audience].concat(), &token)?,
            ),
        ]))
    };
    let users = [signed("alice", "idp", "kafka")?, signed("bob", "idp", "kafka")?];
    let unsigned = format!("{module} unsecuredLoginStringClaim_sub=admin;");
    let forged = vec![
        signed("admin", "other", "kafka")?,
        signed("admin", "idp", "other")?,
        settings(&[("sasl.mechanism", "OAUTHBEARER"), ("sasl.jaas.config", &unsigned)]),
    ];
    SetUp { pki, protocol: "SASL_SSL", lines, users, forged }.check()
}

#[test]
fn kerberos() {
    const SERVICE: &str = "kafka/127.0.0.1";
    with_kdc(&[SERVICE, "alice", "bob"], |kdc| {
        let pki = &Pki::new().unwrap();
        let lines = settings(&[
            ("sasl.enabled.mechanisms", "GSSAPI"),
            ("sasl.kerberos.service.name", "kafka"),
            ("listener.name.sasl_ssl.gssapi.sasl.jaas.config", &kdc.jaas(SERVICE)),
        ]);
        let users = ["alice", "bob"].map(|user| super::kerberos_client(&kdc.jaas(user)));
        let forged = vec![login("PLAIN", "admin", "admin")];
        SetUp { pki, protocol: "SASL_SSL", lines, users, forged }.check().unwrap();
    });
}
