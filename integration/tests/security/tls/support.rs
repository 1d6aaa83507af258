//! A directory of certificates that OpenSSL generates, and connections that use them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use integration::fuzz::tls::{handshake, parse};
use integration::harness::run;
use kelda_tls::rustls::pki_types::CertificateDer;
use kelda_tls::rustls::pki_types::pem::PemObject;
use kelda_tls::{Client, Error, Server, Settings};
use tempfile::TempDir;

pub(crate) type Pairs<'a> = &'a [(&'a str, &'a str)];

/// `issue NAME ISSUER SUBJECT [EXTENSION...]` writes NAME.key, NAME.crt with its issuers, and
/// NAME.pem with both. Without extensions, the certificate has X.509 version 1.
const FUNCTIONS: &str = r#"
set -euo pipefail
CA=basicConstraints=critical,CA:TRUE
V3=basicConstraints=CA:FALSE
issue() {
  local name=$1 issuer=$2 subject=$3 options=(-CA "$2.crt" -CAkey "$2.key")
  shift 3
  [ -f "$name.key" ] || openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$name.key"
  [ "$issuer" != self ] || options=(-key "$name.key")
  if [ $# -gt 0 ]; then
    printf '%s\n' "$@" > "$name.ext"
    options+=(-extfile "$name.ext")
  else
    # OpenSSL 3.2 and later add these two extensions by default.
    printf '%s=none\n' subjectKeyIdentifier authorityKeyIdentifier > "$name.ext"
    openssl version | grep -q '^OpenSSL 3\.[01]\.' || options+=(-extfile "$name.ext")
  fi
  openssl req -new -utf8 -multivalue-rdn -key "$name.key" -subj "$subject" ${REQUEST:-} \
    | openssl x509 -req -days "${DAYS:-90}" "${options[@]}" ${SIGN:-} -out "$name.crt"
  [ "$issuer" = self ] || cat "$issuer.crt" >> "$name.crt"
  cat "$name.key" "$name.crt" > "$name.pem"
}
keytool() { command keytool -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -noprompt "$@"; }
"#;

pub(crate) struct Pki(TempDir);

impl Pki {
    /// Creates `ca`, `server` and `alice`, and then runs `script`.
    pub(crate) fn new(script: &str) -> Self {
        let pki = Self(tempfile::tempdir().expect("a directory"));
        pki.sh(&format!(
            "issue ca self /CN=ca $CA
             issue server ca /CN=server subjectAltName=DNS:localhost
             issue alice ca /CN=alice $V3
             {script}"
        ));
        pki
    }

    pub(crate) fn sh(&self, script: &str) -> String {
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("{FUNCTIONS}{script}")).current_dir(self.0.path());
        run(command.env("LC_ALL", "C.UTF-8"), Duration::from_secs(600)).expect("the script runs")
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("a text file")
    }

    pub(crate) fn chain(&self, name: &str) -> Vec<CertificateDer<'static>> {
        let chain = CertificateDer::pem_file_iter(self.path(&format!("{name}.crt")));
        chain.expect("a file").collect::<Result<_, _>>().expect("PEM")
    }

    /// Settings with `keystore` that trust `ca`. Locations are relative to the directory.
    pub(crate) fn settings(&self, keystore: &str, more: Pairs<'_>) -> Result<Settings, Error> {
        let base = [
            ("ssl.keystore.location", keystore),
            ("ssl.truststore.location", "ca.crt"),
            ("ssl.client.auth", "required"),
        ];
        let resolve = |&(name, value): &(&'_ str, &'_ str)| {
            let is_file = name.ends_with(".location") && !value.is_empty();
            (name.to_owned(), if is_file { self.path(value) } else { value.to_owned() })
        };
        let pairs: Vec<_> = base.iter().chain(more).map(resolve).collect();
        parse(&pairs.iter().map(|(name, value)| (&**name, &**value)).collect::<Vec<_>>())
    }

    pub(crate) fn server(&self, keystore: &str, more: Pairs<'_>) -> Server {
        Server::new(&self.settings(keystore, more).expect("valid settings")).expect(keystore)
    }

    pub(crate) fn client(&self, keystore: &str, more: Pairs<'_>) -> Client {
        Client::new(&self.settings(keystore, more).expect("valid settings")).expect(keystore)
    }

    /// Why a server with these settings does not start.
    pub(crate) fn error(&self, keystore: &str, more: Pairs<'_>) -> String {
        let server = self.settings(keystore, more).and_then(|it| Server::new(&it));
        server.expect_err(keystore).to_string()
    }
}

/// The client's principal, or the explanation of the failure.
pub(crate) fn connect_to(server: &Server, client: &Client, host: &str) -> String {
    match handshake(server, client.connect(host).expect("a host name")) {
        Ok(connection) => match server.principal(connection.peer_certificates()) {
            Ok(name) => format!("User:{}", name.as_deref().unwrap_or("ANONYMOUS")),
            Err(error) => error.to_string(),
        },
        Err(explanation) => explanation,
    }
}

pub(crate) fn connect(server: &Server, client: &Client) -> String {
    connect_to(server, client, "localhost")
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{text:?} lacks {part:?}");
}
