//! A broker with a listener for each security protocol, and the settings of its clients.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind, build_kelda, eventually, free_port_pair};
use kelda_tls::ca::Authority;
use tempfile::TempDir;

pub(crate) const PACKAGE: &str = "org.apache.kafka.common.security";
/// The password of alice, who is in the broker's JAAS entry for PLAIN.
pub(crate) const PASSWORD: &str = "planted-secret";

/// The listeners besides PLAINTEXT and CONTROLLER. A client without a login is a super user.
const LISTENERS: [(&str, &str); 4] =
    [("SSL", "SSL"), ("MTLS", "SSL"), ("SASL", "SASL_PLAINTEXT"), ("SECURE", "SASL_SSL")];

pub(crate) type Settings = Vec<(String, String)>;

pub(crate) fn settings(pairs: &[(&str, &str)]) -> Settings {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

pub(crate) fn properties(settings: &Settings) -> String {
    settings.iter().fold(String::new(), |text, (name, value)| text + name + "=" + value + "\n")
}

/// The `sasl.*` properties of a Java client with a password.
pub(crate) fn login(mechanism: &str, user: &str, password: &str) -> Settings {
    let module = if mechanism == "PLAIN" { "plain.Plain" } else { "scram.Scram" };
    let jaas = format!(
        r#"{PACKAGE}.{module}LoginModule required username="{user}" password="{password}";"#
    );
    settings(&[("sasl.mechanism", mechanism), ("sasl.jaas.config", &jaas)])
}

pub(crate) struct Rig {
    pub(crate) broker: Broker,
    folder: TempDir,
    addresses: BTreeMap<&'static str, String>,
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) error: String,
}

impl Outcome {
    /// The output of a successful command.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:#?}");
        self.out
    }

    #[track_caller]
    pub(crate) fn fails(self, code: i32, parts: &[&str]) {
        let all = format!("{}{}", self.out, self.error);
        assert_eq!(self.code, Some(code), "{self:#?}");
        assert!(parts.iter().all(|part| all.contains(part)), "expected {parts:?}: {self:#?}");
        assert!(!all.contains(PASSWORD), "{self:#?}");
    }

    /// For [`eventually`]: brokers apply users and ACLs shortly after the response.
    pub(crate) fn succeeded(self) -> Result<String> {
        ensure!(self.code == Some(0), "{self:#?}");
        Ok(self.out)
    }
}

impl Rig {
    pub(crate) fn start(extra: &[(&str, &str)]) -> Self {
        Self::start_with("127.0.0.1", settings(extra), &[])
    }

    /// `host` is what the secured listeners advertise. `variables` are the broker's environment.
    pub(crate) fn start_with(host: &str, extra: Settings, variables: &[(&str, String)]) -> Self {
        let folder = TempDir::with_prefix("kelda-secured-").expect("a temporary folder");
        let write = |name: &str, text: String| {
            let path = folder.path().join(name);
            fs::write(&path, text).expect("the file is written");
            path.display().to_string()
        };
        let authority = Authority::new("Test CA").expect("a CA");
        let issue = |subject, hosts: &[&str]| authority.issue(subject, hosts).expect("issued");
        let ca = write("ca.pem", authority.certificate_pem());
        let key =
            write("broker.pem", issue("CN=broker", &["localhost", "127.0.0.1"]).keystore_pem());
        write("alice.pem", issue("CN=alice", &[]).keystore_pem());
        write("other-ca.pem", Authority::new("Other CA").expect("a CA").certificate_pem());

        let mut all = settings(&[
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", &key),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &ca),
            ("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/"),
            ("listener.name.ssl.ssl.client.auth", "none"),
            ("listener.name.mtls.ssl.client.auth", "required"),
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"),
        ]);
        let plain =
            format!(r#"{PACKAGE}.plain.PlainLoginModule required user_alice="{PASSWORD}";"#);
        let scram = format!("{PACKAGE}.scram.ScramLoginModule required;");
        for listener in ["sasl", "secure"] {
            for (name, jaas) in
                [("plain", &plain), ("scram-sha-256", &scram), ("scram-sha-512", &scram)]
            {
                all.push((
                    format!("listener.name.{listener}.{name}.sasl.jaas.config"),
                    jaas.clone(),
                ));
            }
        }
        all.extend(extra);
        let all: Vec<_> = all.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let mut broker = Broker::configured(Kind::selected(), &all);

        let mut advertised = format!("PLAINTEXT://{}", broker.address());
        let mut bound = format!("{advertised},CONTROLLER://{}", broker.controller());
        let mut protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned();
        let mut addresses = BTreeMap::from([("PLAINTEXT", broker.address())]);
        for (name, protocol) in LISTENERS {
            let port = free_port_pair();
            bound += &format!(",{name}://127.0.0.1:{port}");
            advertised += &format!(",{name}://{host}:{port}");
            protocols += &format!(",{name}:{protocol}");
            addresses.insert(name, format!("{host}:{port}"));
        }
        broker.set("listeners", &bound);
        broker.set("advertised.listeners", &advertised);
        broker.set("listener.security.protocol.map", &protocols);
        variables.iter().for_each(|(name, value)| broker.set_variable(name, value));
        broker.start_again();
        Self { broker, folder, addresses }
    }

    pub(crate) fn address(&self, listener: &str) -> &str {
        &self.addresses[listener]
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).expect("the file is written");
        self.path(name)
    }

    /// The properties that reach a listener, without a login.
    pub(crate) fn client(&self, listener: &str) -> Settings {
        let protocol = LISTENERS.iter().find(|(name, _)| *name == listener).expect("a listener").1;
        settings(&[
            ("bootstrap.servers", self.address(listener)),
            ("security.protocol", protocol),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &self.path("ca.pem")),
        ])
    }

    /// The properties of a SCRAM user over SASL_SSL.
    pub(crate) fn scram(&self, user: &str) -> Settings {
        [self.client("SECURE"), login("SCRAM-SHA-512", user, PASSWORD)].concat()
    }

    /// `kelda` under the name that starts `line`. The words of `line` contain no spaces.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(build_kelda());
        command.arg0(words.next().unwrap_or_default()).args(words).current_dir(self.folder.path());
        // The tests must not reach a cluster that the developer's environment names.
        for (name, _) in std::env::vars_os() {
            let prefixes = ["KAFKA_", "KELDA_CLIENT_", "KELDA_ADMIN_"];
            if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        command
    }

    /// Runs a `kelda` command as a super user.
    pub(crate) fn admin(&self, words: &str, input: &str) -> Outcome {
        outcome(&mut self.command(&format!("kelda {words} -b {}", self.broker.address())), input)
    }

    /// Runs a command with these properties in its `--command-config` file.
    pub(crate) fn run(&self, client: &Settings, line: &str, input: &str) -> Outcome {
        self.write("client.properties", &properties(client));
        outcome(self.command(line).args(["--command-config", "client.properties"]), input)
    }

    /// Creates a SCRAM user with [`PASSWORD`], runs `kelda acl allow USER` with each of `grants`,
    /// and waits until the broker has applied all that.
    pub(crate) fn add_user(&self, user: &str, grants: &[&str]) {
        self.admin(&format!("user create {user}"), PASSWORD).ok();
        self.allow(user, grants);
    }

    pub(crate) fn allow(&self, user: &str, grants: &[&str]) {
        for grant in grants {
            self.admin(&format!("acl allow {user} {grant}"), "").ok();
        }
        self.settle();
    }

    /// Waits until the broker has applied all metadata changes so far.
    pub(crate) fn settle(&self) {
        let marker = integration::wire::unique("marker");
        self.admin(&format!("acl allow marker -o describe --transactional-id {marker}"), "").ok();
        let listed = |is_due: bool| {
            let listed = self.admin("acl list marker", "").succeeded()?;
            ensure!(listed.contains(&marker) == is_due, "{listed}");
            Ok(())
        };
        eventually(|| listed(true)).expect("the ACL appears");
        self.admin("acl remove marker --all", "").ok();
        eventually(|| listed(false)).expect("the ACL disappears");
    }
}

pub(crate) fn outcome(command: &mut Command, input: &str) -> Outcome {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("kelda starts");
    // A command that fails may not read its input.
    let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("kelda exits");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Outcome { code: output.status.code(), out: text(&output.stdout), error: text(&output.stderr) }
}
