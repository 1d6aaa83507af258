//! `kelda security init`: the generated files, and nodes and clients that run with them.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::fuzz::tls::{handshake, parse};
use integration::harness::{
    build_kelda, eventually, free_port_pair, kafka_script, repository, run, spawn_bound,
};
use kelda_sasl::http;
use kelda_tls::{Client, Server};

use super::support::assert_has;

const LIMIT: Duration = Duration::from_secs(120);

fn kelda(directory: &Path, line: &str) -> Command {
    let mut command = Command::new(build_kelda());
    command.current_dir(directory).args(line.split(' '));
    command
}

fn init(directory: &Path, options: &str) -> Result<String> {
    run(&kelda(directory, format!("security init out {options}").trim()), LIMIT)
}

#[test]
fn a_second_run_keeps_files_and_renewal_keeps_the_ca() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (directory, out) = (temporary.path(), temporary.path().join("out"));
    let read = |name: &str| fs::read_to_string(out.join(name));
    let cluster =
        "--node a.example.com,[2001:db8::1]:9192 --alt-name kafka --install-dir /etc/kelda";
    init(directory, cluster)?;
    for secret in
        ["ca.key", "node-1/keystore.pem", "clients/admin/client.properties", "prometheus/password"]
    {
        assert_eq!(fs::metadata(out.join(secret))?.permissions().mode() & 0o077, 0, "{secret}");
    }
    let properties = read("node-2/server.properties")?;
    assert_has(&properties, "voters=1@a.example.com:9093,2@[2001:db8::1]:9193\n");
    assert_has(&properties, "ssl.keystore.location=/etc/kelda/keystore.pem\n");
    assert_has(&properties, "super.users=User:admin;User:node-1;User:node-2\n");

    assert_has(&properties, "kelda.audit.log.file=/var/log/kelda/audit.log\n");
    let login = format!("kelda.admin.password={}\n", read("prometheus/password")?);
    assert_has(&properties, &login);

    let (ca, key) = (read("ca.pem")?, read("node-1/keystore.pem")?);
    fs::write(out.join("node-2/server.properties"), "edited")?;
    assert!(!init(directory, "")?.contains("Wrote"));
    init(directory, "--client app")?;
    assert_has(&read("clients/app/client.properties")?, "bootstrap.servers=a.example.com:9092,");
    assert_eq!(read("node-1/keystore.pem")?, key);
    let steps = init(directory, "--add-broker c.example.com")?;
    assert_has(&steps, "kelda serve /etc/kelda/server.properties");
    assert!(!init(directory, "--add-broker c.example.com")?.contains("Wrote"));
    let added = read("node-3/server.properties")?;
    assert_has(&added, "process.roles=broker\n");
    assert_has(&added, &login);
    let targets = r#"["a.example.com:9404","[2001:db8::1]:9404","c.example.com:9404"]"#;
    assert_has(&read("prometheus/prometheus.yml")?, targets);
    assert_has(&added, "voters=1@a.example.com:9093,2@[2001:db8::1]:9193\n");
    assert_has(&added, "super.users=User:admin;User:node-1;User:node-2\n");
    assert!(!init(directory, cluster)?.contains("Wrote"));
    let added_key = read("node-3/keystore.pem")?;
    init(directory, "--renew")?;
    assert_ne!(read("node-1/keystore.pem")?, key);
    assert_ne!(read("node-3/keystore.pem")?, added_key);
    assert_eq!((read("ca.pem")?, &*read("node-2/server.properties")?), (ca, "edited"));
    for check in [
        "-purpose sslserver -verify_hostname kafka node-1/keystore.pem",
        "-purpose sslserver -verify_ip 2001:db8::1 node-2/keystore.pem",
        "-purpose sslserver -verify_hostname c.example.com node-3/keystore.pem",
        "-purpose sslclient clients/app/keystore.pem",
    ] {
        let mut openssl = Command::new("openssl");
        openssl.current_dir(&out).args(["verify", "-x509_strict", "-CAfile", "ca.pem"]);
        run(openssl.args(check.split(' ')), LIMIT)?;
    }
    for (options, expected) in [
        ("--node other", "lists other nodes"),
        ("--node a:9092,a:9093", "overlap"),
        ("--node 0.0.0.0", "not a host name"),
        ("--node a:65535", "expected a port"),
        ("--add-broker a.example.com", "already a node"),
        ("--add-broker d.example.com,c.example.com:9093", "overlap"),
        ("--client ../x", "letters, digits"),
        ("--client node-1", "reserved"),
    ] {
        assert_has(&init(directory, options).expect_err(options).to_string(), expected);
    }
    fs::create_dir(out.join("node-4"))?;
    let error = init(directory, "--add-broker d.example.com").expect_err("a foreign directory");
    assert_has(&error.to_string(), "node-4 exists");
    assert!(!read("nodes.json")?.contains("d.example.com"));
    Ok(())
}

/// Why a client that trusts the generated CA rejects a server with `keystore` as `host`.
fn rejection(out: &Path, keystore: &str, host: &str) -> Result<Option<String>> {
    let path = |name: &str| out.join(name).display().to_string();
    let server = Server::new(&parse(&[("ssl.keystore.location", &path(keystore))])?)?;
    let client = Client::new(&parse(&[("ssl.truststore.location", &path("ca.pem"))])?)?;
    Ok(handshake(&server, client.connect(host)?).err())
}

#[test]
fn a_client_certificate_cannot_serve_as_a_broker() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let out = temporary.path().join("out");
    init(temporary.path(), "--node kafka --client kafka")?;
    assert_eq!(rejection(&out, "node-1/keystore.pem", "kafka")?, None);
    for user in ["kafka", "admin"] {
        let error = rejection(&out, &format!("clients/{user}/keystore.pem"), user)?;
        assert_has(&error.context("an error")?, "not valid for a TLS server");
    }
    Ok(())
}

#[test]
fn renewal_destroys_nothing_that_an_operator_has_changed() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (directory, out) = (temporary.path(), temporary.path().join("out"));
    assert!(init(directory, "--renew").is_err() && !out.exists());
    init(directory, "")?;
    let (properties, keys) =
        (out.join("clients/admin/client.properties"), out.join("node-1/keystore.pem"));
    let (generated, added) = (fs::read_to_string(&properties)?, "client.id=a\\\n  b\n");
    fs::write(&properties, generated.clone() + added)?;
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o640))?;
    init(directory, "--renew")?;
    let renewed = fs::read_to_string(&properties)?;
    assert!(renewed.ends_with(added) && !renewed.starts_with(&generated), "{renewed}");
    assert_eq!(renewed.matches("BEGIN PRIVATE KEY").count(), 1);
    assert_eq!(fs::metadata(&keys)?.permissions().mode() & 0o777, 0o640);

    let foreign = kelda_tls::ca::Authority::new("other")?.issue("CN=node-1", &[])?.keystore_pem();
    fs::write(&keys, &foreign)?;
    assert!(init(directory, "--renew").is_err());
    assert_eq!(fs::read_to_string(&keys)?, foreign);
    Ok(())
}

#[test]
fn renewal_adds_alternative_names_and_keeps_the_earlier_ones() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (directory, out) = (temporary.path(), temporary.path().join("out"));
    init(directory, "--node a,b --alt-name first --install-dir /etc/kelda")?;
    let plan = fs::read_to_string(out.join("nodes.json"))?;
    assert!(!init(directory, "--alt-name FIRST")?.contains("Wrote"));
    for (options, expected) in [
        ("--alt-name second", "add --renew"),
        ("--renew --alt-name a/b", "not a host name"),
        ("--renew --alt-name second --node c", "lists other nodes"),
        ("--renew --alt-name second --install-dir /opt", "lists other nodes"),
    ] {
        assert_has(&init(directory, options).expect_err(options).to_string(), expected);
    }
    assert_eq!(fs::read_to_string(out.join("nodes.json"))?, plan);
    init(directory, "--renew --alt-name second")?;
    init(directory, "--renew --node a,b --alt-name 10.0.0.1")?;
    init(directory, "--renew --add-broker c")?;
    for (node, own) in [(1, "a"), (2, "b"), (3, "c")] {
        for host in [own, "first", "second", "10.0.0.1"] {
            assert_eq!(rejection(&out, &format!("node-{node}/keystore.pem"), host)?, None);
        }
    }
    Ok(())
}

#[test]
fn each_generated_cluster_has_its_own_id() -> Result<()> {
    let generate = || {
        let temporary = tempfile::tempdir()?;
        init(temporary.path(), "--node a.example.com,b.example.com")?;
        init(temporary.path(), "--add-broker c.example.com")?;
        let id = |node| {
            let file = temporary.path().join(format!("out/node-{node}/server.properties"));
            let text = fs::read_to_string(file)?;
            let id = text.lines().find_map(|line| line.strip_prefix("kelda.cluster.id="));
            id.map(str::to_owned).context("no cluster id")
        };
        ensure!(id(1)? == id(2)? && id(1)? == id(3)?, "the nodes have different ids");
        id(1)
    };
    assert_ne!(generate()?, generate()?);
    Ok(())
}

#[test]
fn a_broker_is_added_only_to_a_generated_cluster() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let directory = temporary.path();
    let error = || init(directory, "--add-broker b.example.com").expect_err("no cluster");
    assert_has(&error().to_string(), "the cluster's CA");
    assert!(!directory.join("out").exists());
    init(directory, "")?;
    assert_has(&error().to_string(), "a single node");
    Ok(())
}

/// A process that is killed when dropped, and prints its log if the test failed.
struct Node(Child, PathBuf);

impl Node {
    fn start(mut command: Command, log: PathBuf) -> Result<Self> {
        command.env("KELDA_TEST_LOG", &log).env("KELDA_CORES", "1");
        Ok(Self(spawn_bound(&command)?, log))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
        eprintln!("{}", fs::read_to_string(&self.1).unwrap_or_default());
    }
}

/// The first of four free ports.
fn free_ports() -> u16 {
    loop {
        let port = free_port_pair();
        if free_port_pair() == port + 2 {
            return port;
        }
    }
}

#[test]
fn a_generated_cluster_serves_stock_clients_and_enforces_acls() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let directory = temporary.path();
    let ports = [free_ports(), free_ports(), free_ports()];
    let nodes = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    init(directory, &format!("--node {nodes} --client app"))?;
    let start = |id| {
        let line = format!(
            "serve out/node-{id}/server.properties --override kelda.ssl.reload.interval.ms=100"
        );
        Node::start(kelda(directory, &line), directory.join(format!("{id}.log")))
    };
    let _nodes = [start(1)?, start(2)?, start(3)?];
    let admin = |line: &str| {
        let mut command = kelda(directory, line);
        run(command.env("KELDA_CLIENT_CONFIG", "out/clients/admin/client.properties"), LIMIT)
    };
    let kcat = |line: &str| {
        let mut command = Command::new("kcat");
        run(command.current_dir(directory).args(line.split(' ')), LIMIT)
    };
    eventually(|| admin("topic create orders --if-not-exists"))?;

    fs::write(directory.join("record"), "paid")?;
    let produce = "-F out/clients/app/kcat.conf -P -t orders record";
    assert_has(&kcat(produce).expect_err("no ACL").to_string(), "authorization failed");
    admin("acl allow app --producer --topic orders")?;
    eventually(|| kcat(produce))?;

    let password = admin("user create reader --generate")?;
    admin("acl allow reader --operation read --topic orders")?;
    let consume = format!(
        "-C -t orders -c 1 -o beginning -b 127.0.0.1:{} -X security.protocol=sasl_ssl \
         -X ssl.ca.location=out/ca.pem -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=reader \
         -X sasl.password={}",
        ports[0] + 2,
        password.trim()
    );
    assert_eq!(eventually(|| kcat(&consume))?, "paid\n");

    // A fourth broker joins by the printed steps, while the others keep running.
    let steps = init(directory, &format!("--add-broker 127.0.0.1:{}", free_ports()))?;
    let allow = steps.lines().find_map(|line| line.strip_prefix("  kelda acl "));
    admin(&format!("acl {}", allow.context("an ACL command")?.replace('\'', "")))?;
    let _added = start(4)?;
    eventually(|| {
        admin("topic create wide --if-not-exists --partitions 4 --replication-factor 4")
    })?;
    admin("acl allow app --producer --topic wide")?;
    for partition in 0..4 {
        let produce = format!("-F out/clients/app/kcat.conf -P -t wide -p {partition} record");
        eventually(|| kcat(&produce))?;
    }
    eventually(|| admin("cluster status"))?;

    // The nodes pick up renewed certificates while they run.
    init(directory, "--renew --alt-name kafka.example.com")?;
    let renewed = fs::read_to_string(directory.join("out/node-1/keystore.pem"))?;
    let renewed = &renewed[renewed.find("-----BEGIN CERTIFICATE").context("a certificate")?..];
    eventually(|| {
        let mut openssl = Command::new("openssl");
        openssl.args(["s_client", "-connect", &format!("127.0.0.1:{}", ports[0] + 2)]);
        ensure!(run(&openssl, LIMIT)?.contains(renewed), "the old certificate is still in use");
        Ok(())
    })?;

    let mut java = kafka_script();
    java.current_dir(directory).args(["tool", "org.apache.kafka.tools.TopicCommand", "--describe"]);
    java.args([
        "--bootstrap-server",
        &nodes,
        "--command-config",
        "out/clients/admin/client.properties",
    ]);
    assert_has(&run(&java, LIMIT)?, "ReplicationFactor: 3");
    Ok(())
}

#[test]
fn the_generated_login_scrapes_a_node_that_keeps_an_audit_log() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (directory, port) = (temporary.path(), free_ports());
    init(directory, "--node kafka.example.com")?;
    let listeners = format!("SSL://127.0.0.1:{port},SASL_SSL://127.0.0.1:{}", port + 2);
    let admin = format!("127.0.0.1:{}", port + 3);
    let line = format!(
        "serve out/node-1/server.properties --override listeners={listeners} --override \
         advertised.listeners={listeners} --override kelda.admin.listener={admin}"
    );
    let _node = Node::start(kelda(directory, &line), directory.join("log"))?;
    run(&kelda(directory, &format!("health --wait --admin {admin}")), LIMIT)?;

    let files = directory.join("out/prometheus");
    let config = fs::read_to_string(files.join("prometheus.yml"))?;
    for part in ["scheme: https", "ca_file: ca.pem", "username: monitor, password_file: password"] {
        assert_has(&config, part);
    }
    assert_has(&config, "kafka.example.com:9404");
    let ca = files.join("ca.pem").display().to_string();
    let tls = Client::new(&parse(&[("ssl.truststore.location", &ca)])?)?;
    let (client, url) = (http::Client::new(Some(tls), LIMIT), format!("https://{admin}/metrics"));
    for (password, status) in [(&*fs::read_to_string(files.join("password"))?, 200), ("guess", 401)]
    {
        let login = http::basic(&format!("monitor:{password}"));
        assert_eq!(client.send("GET", &url, &[("Authorization", &login)], None)?.0, status);
    }
    eventually(|| {
        let log = fs::read_to_string(directory.join("out/node-1/audit.log"))?;
        ensure!(log.contains("KELDA_ADMIN"), "{log}");
        Ok(())
    })
}

/// Runs the service's command and variables without a container, on loopback.
#[test]
fn the_secure_compose_service_admits_only_its_users() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (directory, port) = (temporary.path(), free_ports());
    let compose = fs::read_to_string(repository().join("docker-compose.yml"))?;
    let service = compose.split("\n\n").find(|it| it.starts_with("  kelda-secure:"));
    let service =
        (service.context("the service")?.replace("9492", "PORT_1").replace("9494", "PORT_2"))
            .replace("PORT_1", &port.to_string())
            .replace("PORT_2", &(port + 2).to_string())
            .replace("0.0.0.0:8081", &format!("127.0.0.1:{}", port + 1))
            .replace("://:", "://127.0.0.1:")
            .replace("/etc/kafka/secrets", "secrets")
            .replace("/var/lib/kafka/data", "data");
    let script = service.split(">-").nth(1).and_then(|it| it.split("environment:").next());
    let variables = service.lines().filter_map(|line| line.trim().split_once(": "));
    let variables: Vec<_> = variables.filter(|(name, _)| name.starts_with('K')).collect();
    symlink(build_kelda(), directory.join("kelda"))?;
    let mut command = Command::new("sh");
    command.current_dir(directory).args(["-c", script.context("the command")?]);
    command.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH")?));
    command.envs(variables.clone()).env("KELDA_ADMIN_LISTENER", "");
    let _node = Node::start(command, directory.join("log"))?;

    let admin = |line| run(kelda(directory, line).envs(variables.clone()), LIMIT);
    eventually(|| admin("topic create orders --if-not-exists"))?;
    assert_has(&admin("topic list")?, "orders");
    let log = fs::read_to_string(directory.join("log"))?;
    assert!(!log.contains("ssl."), "a generated setting causes a warning: {log}");
    let anonymous =
        format!("topic list -b localhost:{port} --command-config anonymous --timeout 10");
    fs::write(
        directory.join("anonymous"),
        "security.protocol=SSL\nssl.ca.location=secrets/ca.pem",
    )?;
    let error = run(&kelda(directory, &anonymous), LIMIT).expect_err("no certificate");
    assert_has(&error.to_string(), "presented no certificate");
    Ok(())
}
