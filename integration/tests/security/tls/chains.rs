//! Compares Kelda with Java's trust manager and host name check on the chains of `Chains.java`.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result};
use integration::fuzz::tls::{certified, handshake_with, parse};
use integration::harness::{repository, run};
use kelda_tls::ca::{Authority, Identity};
use kelda_tls::rustls::ClientConnection;
use kelda_tls::rustls::pki_types::CertificateDer;
use kelda_tls::rustls::pki_types::pem::PemObject;
use kelda_tls::{Client, Server};

const CASES: usize = 2_000;

/// A kind of chain that only Java accepts.
struct Kind {
    /// The first cell of its row in `docs/security.md`.
    documented: &'static str,
    /// The generator's name for the change that causes it.
    change: &'static str,
    /// Kelda's error has one of these.
    errors: &'static [&'static str],
}

const ONLY_JAVA_ACCEPTS: &[Kind] = &[
    Kind {
        documented: "A signature with SHA-1, SHA-224, Ed448 or an RSA key below 2,048 bits",
        change: "unsupported-algorithm",
        errors: &["unsupported algorithm", "fewer than 2048 bits"],
    },
    Kind {
        documented: "An issuer with X.509 version 1 or 2, other than a trusted root",
        change: "version",
        errors: &["may not issue certificates"],
    },
    Kind {
        documented: "A name outside the name constraints of a CA in the trust store",
        change: "trusted-constraints",
        errors: &["name constraints of an issuer"],
    },
    Kind {
        documented: "A host outside the name constraints that a wildcard matches",
        change: "wildcard",
        errors: &["do not allow that host"],
    },
    Kind {
        documented: "A name outside the permitted subtrees, if the chain also excludes them",
        change: "permitted-and-excluded",
        errors: &["do not permit"],
    },
    Kind {
        documented: "An excluded directory name in another string type, or one that is not ASCII",
        change: "other-string-type",
        errors: &["of an issuer exclude"],
    },
    Kind {
        documented: "A name under an empty DNS constraint, or a constraint on registered IDs",
        change: "unsupported-form",
        errors: &["cannot be compared"],
    },
    Kind {
        documented: "An IP address under constraints on the other address family",
        change: "both-families",
        errors: &["name constraints of an issuer"],
    },
    Kind {
        documented: "A malformed key usage, alternative name or name constraint",
        change: "malformed",
        errors: &["is malformed", "name constraints of an issuer"],
    },
    Kind {
        documented: "An issuer name that matches only after Unicode normalization",
        change: "unicode-name",
        errors: &["not from a trusted CA", "does not verify"],
    },
    Kind {
        documented: "A chain out of order in which a CA has issued itself several certificates",
        change: "several-self-issued",
        errors: &["too many issuers"],
    },
    Kind {
        documented: "A wildcard outside the leftmost label",
        change: "inner-wildcard",
        errors: &["not for"],
    },
    Kind {
        documented: "An `xn--` host that matches only in its Unicode form",
        change: "international-host",
        errors: &["not for \"xn--"],
    },
    Kind {
        documented: "Server-Gated Cryptography in place of `serverAuth`",
        change: "gated-crypto",
        errors: &["not valid for a TLS server"],
    },
];

fn pem(label: &str, encoded: &str) -> String {
    let block = |it| format!("-----BEGIN {label}-----\n{it}\n-----END {label}-----\n");
    encoded.split(' ').map(block).collect()
}

/// The end of a handshake whose certificate is not under test.
struct Other {
    identity: Identity,
    server: Server,
    client: Client,
}

impl Other {
    fn new() -> Result<Self> {
        let identity = Authority::new("CA")?.issue("CN=other", &["localhost"])?;
        let settings = parse(&[
            ("ssl.keystore.key", &identity.key_pem),
            ("ssl.keystore.certificate.chain", &identity.certificate_pem),
            ("ssl.truststore.certificates", &identity.certificate_pem),
        ])?;
        Ok(Self { server: Server::new(&settings)?, client: Client::new(&settings)?, identity })
    }

    /// Runs a handshake in which a server for `host`, or else a client, presents `chain`. The inner
    /// result is Kelda's verdict.
    fn verdict(
        &self,
        host: &str,
        store: &str,
        chain: &str,
        key: &str,
    ) -> Result<Result<(), String>> {
        let chain = pem("CERTIFICATE", chain);
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>()?;
        let peer = certified(chain, &pem("PRIVATE KEY", key));
        let settings = parse(&[
            ("ssl.keystore.key", &self.identity.key_pem),
            ("ssl.keystore.certificate.chain", &self.identity.certificate_pem),
            ("ssl.truststore.certificates", &pem("CERTIFICATE", store)),
            ("ssl.client.auth", "required"),
        ])?;
        let (mut server, mut client) = (self.server.config(), self.client.config());
        let client = if host.is_empty() {
            server = Server::new(&settings)?.config();
            Arc::make_mut(&mut client).client_auth_cert_resolver = peer;
            ClientConnection::new(client, "localhost".try_into()?)?
        } else {
            Arc::make_mut(&mut server).cert_resolver = peer;
            Client::new(&settings)?.connect(host)?
        };
        Ok(handshake_with(server, client).map(drop))
    }
}

/// `KELDA_TEST_SEED` selects other chains.
#[test]
fn no_generated_chain_that_java_rejects_is_accepted() -> Result<()> {
    let seed = env::var("KELDA_TEST_SEED").unwrap_or_else(|_| "1".to_owned());
    let mut java = Command::new("java");
    java.args(["-XX:+UseSerialGC", "--add-exports=java.base/sun.security.util=ALL-UNNAMED"]);
    java.arg(repository().join("integration/tests/security/tls/Chains.java"));
    let cases = run(java.arg(&seed).arg(CASES.to_string()), Duration::from_secs(900))?;
    assert_eq!(cases.lines().count(), CASES);

    let other = Other::new()?;
    let (mut counts, mut differences) = (BTreeMap::<_, usize>::new(), Vec::new());
    for (number, case) in cases.lines().enumerate() {
        let fields: [&str; 6] =
            Vec::from_iter(case.split('\t')).try_into().ok().context("a case")?;
        let [changes, host, store, chain, key, java] = fields;
        let kelda = other.verdict(host, store, chain, key).with_context(|| case.to_owned())?;
        let outcome = match (&kelda, java == "accepted") {
            (Ok(()), true) => Some("both accept"),
            (Ok(()), false) => None,
            (Err(_), false) => Some("both reject"),
            (Err(error), true) => {
                let has = |change| changes.split(' ').any(|it| it == change);
                // With two paths, Kelda's error may be that of the one that Java did not take.
                let kind = ONLY_JAVA_ACCEPTS.iter().find(|kind| {
                    has(kind.change)
                        && (kind.errors.iter().any(|it| error.contains(it))
                            || has("twin-sent") && error.contains("expired"))
                });
                kind.map(|kind| kind.documented)
            }
        };
        match outcome {
            Some(outcome) => *counts.entry(outcome).or_default() += 1,
            None => differences.push(format!(
                "{number} [{changes}] {host:?}: Kelda: {kelda:?}; Java: {java}\n  {chain}"
            )),
        }
    }
    println!("{counts:#?}");
    assert!(differences.is_empty(), "seed {seed}:\n{}", differences.join("\n"));
    assert!(counts["both accept"] > CASES / 4 && counts["both reject"] > CASES / 4);
    if seed == "1" {
        // Recent versions of Java reject these wildcards too.
        for Kind { documented, .. } in
            ONLY_JAVA_ACCEPTS.iter().filter(|it| it.change != "inner-wildcard")
        {
            assert!(counts.contains_key(documented), "no longer a difference: {documented}");
        }
    }
    Ok(())
}

#[test]
fn the_docs_list_each_kind_that_only_java_accepts() -> Result<()> {
    let docs = fs::read_to_string(repository().join("docs/security.md"))?;
    let (_, table) = docs.split_once("| Only Java accepts | Reason |\n").context("the table")?;
    let rows = table.lines().skip(1).map_while(|row| row.strip_prefix("| ")?.split_once(" | "));
    let expected = ONLY_JAVA_ACCEPTS.iter().map(|kind| kind.documented);
    assert_eq!(Vec::from_iter(rows.map(|(kind, _)| kind)), Vec::from_iter(expected));
    Ok(())
}
