//! A real MIT Kerberos KDC on loopback.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;

use super::broker::temporary;
use super::{free_port_pair, run, spawn_bound, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

/// A KDC with its own database and `krb5.conf`. Killed when dropped.
#[derive(Debug)]
pub struct Kdc {
    folder: TempDir,
    child: Child,
}

fn environment(folder: &Path) -> [(&'static str, String); 4] {
    let path = |name| folder.join(name).display().to_string();
    [
        ("KRB5_CONFIG", path("krb5.conf")),
        ("KRB5_KDC_PROFILE", path("krb5.conf")),
        ("KRB5CCNAME", path("tickets")),
        ("KRB5RCACHEDIR", path("")),
    ]
}

fn command(folder: &Path, program: &str) -> Command {
    let mut command = Command::new(program);
    let path = std::env::var("PATH").unwrap_or_default();
    command.envs(environment(folder)).env("PATH", format!("{path}:/usr/sbin:/sbin"));
    command
}

impl Kdc {
    /// The default realm.
    pub const REALM: &str = "KELDA.TEST";

    /// Starts a KDC with these principals, each of which gets a keytab.
    ///
    /// # Panics
    /// When the KDC does not start. `integration/setup.sh clients` installs it.
    #[must_use]
    pub fn start(principals: &[&str]) -> Self {
        let (temporary, port, realm) = (temporary(), free_port_pair(), Self::REALM);
        let (folder, path) = (temporary.path(), temporary.path().display());
        let config = format!(
            "[libdefaults]
default_realm = {realm}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
rdns = false
udp_preference_limit = 1

[realms]
{realm} = {{
  kdc = 127.0.0.1:{port}
  kdc_listen = 127.0.0.1:{port}
  kdc_tcp_listen = 127.0.0.1:{port}
  database_name = {path}/database
  key_stash_file = {path}/stash
  default_principal_flags = +preauth
}}

[logging]
default = FILE:{path}/kdc.log
"
        );
        fs::write(folder.join("krb5.conf"), config).expect("krb5.conf is written");
        run(command(folder, "kdb5_util").args(["create", "-s", "-P", "master"]), LIMIT)
            .expect("the database is created");
        let child = spawn_bound(command(folder, "krb5kdc").arg("-n")).expect("the KDC starts");
        let kdc = Self { folder: temporary, child };
        for principal in principals {
            kdc.admin(&["addprinc", "-randkey", principal]);
            kdc.rotate(principal);
        }
        let listens = wait_for(LIMIT, || TcpStream::connect(("127.0.0.1", port)).ok());
        assert!(listens.is_some(), "the KDC does not listen:\n{}", kdc.log());
        kdc
    }

    fn admin(&self, arguments: &[&str]) {
        run(command(self.folder.path(), "kadmin.local").args(arguments), LIMIT).expect("kadmin");
    }

    /// Gives a principal a new key, and adds that to its keytab.
    pub fn rotate(&self, principal: &str) {
        self.admin(&["ktadd", "-k", &self.keytab(principal), principal]);
    }

    /// Puts a principal's ticket into the ticket cache of [`Self::environment`].
    pub fn kinit(&self, principal: &str) {
        let arguments = ["-k", "-t", &self.keytab(principal), principal];
        run(command(self.folder.path(), "kinit").args(arguments), LIMIT).expect("kinit");
    }

    /// The path of a file in the KDC's directory.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// The path of a principal's keytab.
    #[must_use]
    pub fn keytab(&self, principal: &str) -> String {
        self.path(&format!("{}.keytab", principal.replace('/', "_")))
    }

    /// The JAAS entry that logs a principal in with its keytab.
    #[must_use]
    pub fn jaas(&self, principal: &str) -> String {
        format!(
            "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true \
             keyTab=\"{}\" principal=\"{principal}@{}\";",
            self.keytab(principal),
            Self::REALM
        )
    }

    /// The variables that direct programs that use MIT Kerberos to this KDC.
    #[must_use]
    pub fn environment(&self) -> [(&'static str, String); 4] {
        environment(self.folder.path())
    }

    /// The option in `KAFKA_OPTS` that directs Java and Kelda to this KDC.
    #[must_use]
    pub fn java_option(&self) -> String {
        format!("-Djava.security.krb5.conf={}", self.path("krb5.conf"))
    }

    /// What the KDC has logged: one line for each request.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("kdc.log")).unwrap_or_default()
    }

    /// Kills the KDC and keeps its files.
    pub fn stop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Drop for Kdc {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            eprintln!("--- log of the KDC\n{}---", self.log());
        }
    }
}
