//! The cost of TLS, logins and ACLs, on a broker that has all three.

use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;

use super::broker::Kind;
use super::loads::Session;

/// The workload's name in `--loads`.
pub(crate) const NAME: &str = "security";

const SECONDS: f64 = 3.0;
const ACLS: usize = 10_000;
/// Windows with and without the ACLs alternate this often, because the machine's speed drifts.
const ACL_ALTERNATIONS: usize = 3;

const PRODUCE: &str = "produce -r 150 -a all -n 2 -i 5 -p 6 --topic app-produce";
const FETCH: &str = "fetch --partition-max-bytes 1048576 -n 2 --topic app-fetch --preload-mb 128";
const WIDE: &str =
    "produce -r 10 -a all -n 2 -i 5 -p 100 --partitions-per-request 50 --topic app-wide";
const PACED: &str = "paced -n 1 --rate 500 -r 10 -a all --topic app-paced";
const FLOOD: &str = "handshakes --rejected --rate 500 -n 80";

/// The connection arguments of each kind of client.
struct Clients {
    /// Mutual TLS as `User:app`, whom ACLs allow.
    certificate: Vec<String>,
    /// SASL_SSL with the wrong password of an existing user.
    wrong_password: Vec<String>,
}

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

/// Applies to the calling thread and its children. Failing clients need more CPU than the broker
/// does, and in production they run on other machines.
fn use_only_idle_cpu() -> Result<()> {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let status = Command::new("chrt").args(["--idle", "--pid", "0", &thread]).status()?;
    ensure!(status.success(), "chrt failed with {status}");
    Ok(())
}

impl Session<'_> {
    pub(crate) fn security(&mut self, kind: Kind) -> Result<()> {
        let clients = self.start_secured()?;
        let pids = [self.broker.pid()?];
        let app = &clients.certificate;
        for (name, command) in [("tls-produce", PRODUCE), ("tls-fetch", FETCH)] {
            let found = self.steady(&pids, name, SECONDS, || self.load(app, command))?;
            self.note_from(&format!("{name}.rate"), &found, "/mb_per_s")?;
            self.note_from(&format!("{name}.mb"), &found, "/broker/mb_per_cpu_s")?;
        }
        self.kelda(&["topic", "delete", "app-produce"])?;
        let found = self.steady(&pids, "handshakes", SECONDS, || self.load(app, "handshakes"))?;
        self.note_from("handshakes.cpu", &found, "/broker/requests_per_cpu_s")?;
        if !kind.is_kafka() {
            self.failing_logins(&clients)?;
            self.many_acls(app)?;
        }
        Ok(())
    }

    /// Starts the broker with two secure listeners. The plaintext one stays, for the set-up.
    fn start_secured(&mut self) -> Result<Clients> {
        let files = self.options.scratch.join("security").display().to_string();
        // An earlier round has left its files.
        let _ = std::fs::remove_dir_all(&files);
        self.kelda(&["security", "init", &files, "--client", "app"])?;
        let [plain, controller, tls, sasl] = [0, 1, 2, 3].map(|step| self.options.port + step);
        let advertised = format!(
            "PLAINTEXT://127.0.0.1:{plain},SSL://127.0.0.1:{tls},SASL_SSL://127.0.0.1:{sasl}"
        );
        for setting in [
            &format!("listeners={advertised},CONTROLLER://127.0.0.1:{controller}"),
            &format!("advertised.listeners={advertised}"),
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
            "controller.listener.names=CONTROLLER",
            "ssl.keystore.type=PEM",
            &format!("ssl.keystore.location={files}/node-1/keystore.pem"),
            "ssl.truststore.type=PEM",
            &format!("ssl.truststore.location={files}/ca.pem"),
            "listener.name.ssl.ssl.client.auth=required",
            "sasl.enabled.mechanisms=SCRAM-SHA-512",
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;",
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:ANONYMOUS",
        ] {
            self.broker.set(setting);
        }
        self.broker.empty()?;
        self.broker.start()?;
        self.kelda(&words("acl allow User:CN=app -o all --topic app- --prefixed"))?;
        self.kelda(&words("user create app --generate"))?;
        let certificate = [
            format!("--bootstrap-server=127.0.0.1:{tls}"),
            format!("--command-config={files}/clients/app/client.properties"),
        ];
        let wrong_password = [
            format!("--bootstrap-server=127.0.0.1:{sasl}"),
            format!("-Xssl.truststore.location={files}/ca.pem"),
            "-Xsecurity.protocol=SASL_SSL".to_owned(),
            "-Xsasl.mechanism=SCRAM-SHA-512".to_owned(),
            "-Xsasl.username=app".to_owned(),
            "-Xsasl.password=wrong".to_owned(),
        ];
        Ok(Clients { certificate: certificate.into(), wrong_password: wrong_password.into() })
    }

    fn load(&self, client: &[String], command: &str) -> Result<Value> {
        self.load_for(SECONDS, client, command)
    }

    fn load_for(&self, seconds: f64, client: &[String], command: &str) -> Result<Value> {
        let mut arguments = words(command);
        arguments.extend(client.iter().map(String::as_str));
        self.bench_for(seconds, &arguments)
    }

    fn failing_logins(&mut self, clients: &Clients) -> Result<()> {
        rustix::fs::sync();
        let alone = self.load(&clients.certificate, PACED)?;
        let (flood, beside) = std::thread::scope(|scope| {
            let flood = scope.spawn(|| {
                use_only_idle_cpu()?;
                self.load_for(SECONDS + 0.5, &clients.wrong_password, FLOOD)
            });
            let beside = self.load(&clients.certificate, PACED);
            anyhow::Ok((flood.join().map_err(|_| anyhow!("panicked"))??, beside?))
        })?;
        self.note_from("logins.rate", &flood, "/requests_per_s")?;
        self.note_from("logins.p99-alone", &alone, "/latency_ms/p99")?;
        self.note_from("logins.p99", &beside, "/latency_ms/p99")
    }

    fn many_acls(&mut self, app: &[String]) -> Result<()> {
        self.preload("app-wide", 100, "-r 10 --preload-mb 0")?;
        for _ in 0..ACL_ALTERNATIONS {
            for (id, then) in [("acls-few", "allow"), ("acls-many", "remove")] {
                rustix::fs::sync();
                let found = self.load_for(2.0, app, WIDE)?;
                self.note_from(&format!("{id}.rate"), &found, "/records_per_s")?;
                self.note_from(&format!("{id}.records"), &found, "/broker/records_per_cpu_s")?;
                self.change_acls(then)?;
            }
        }
        Ok(())
    }

    /// Adds or removes literal and prefixed ACLs whose names begin like the workload's topic.
    fn change_acls(&self, verb: &str) -> Result<()> {
        let topics: Vec<_> = (0..ACLS / 2).map(|it| format!("--topic=app-wide-{it}")).collect();
        for pattern in [None, Some("--prefixed")] {
            let mut arguments = vec!["acl", verb, "User:CN=app", "-o", "write"];
            arguments.extend(pattern.into_iter().chain(topics.iter().map(String::as_str)));
            self.kelda(&arguments)?;
        }
        Ok(())
    }
}
