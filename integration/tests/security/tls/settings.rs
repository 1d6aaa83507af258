//! The effect of each `ssl.*` setting on a handshake, and the checks of dynamic changes.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use integration::fuzz::tls::{handshake, presenting};
use integration::harness::{build_kelda, free_port_pair, run};
use kelda_tls::ca::Authority;
use kelda_tls::rustls::client::Resumption;
use kelda_tls::rustls::{ClientConnection, HandshakeKind, ServerConnection};
use kelda_tls::{Side, explain, looks_like_tls};

use super::support::{Pairs, Pki, assert_has, connect, connect_to};

const PROTOCOLS: &str = "ssl.enabled.protocols";
const SUITES: &str = "ssl.cipher.suites";
const TRUST: &str = "ssl.truststore.location";

#[test]
fn versions_and_suites_are_negotiated_from_java_names() {
    let pki = Pki::new("");
    let negotiate = |server: Pairs<'_>, client: Pairs<'_>| {
        let client = pki.client("alice.pem", client).connect("localhost").expect("a host");
        handshake(&pki.server("server.pem", server), client).map_or_else(
            |explanation| explanation,
            |it| format!("{:?}", it.negotiated_cipher_suite().expect("a suite").suite()),
        )
    };
    let (tls12, tls13) = ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "TLS13_AES_256_GCM_SHA384");
    let chacha = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
    let mixed = format!("TLS_RSA_WITH_AES_128_CBC_SHA, {chacha}, {tls12}");
    let aes128 = [(SUITES, "TLS_AES_128_GCM_SHA256")];
    assert_eq!(negotiate(&[], &[]), tls13);
    assert_eq!(negotiate(&[(PROTOCOLS, "TLSv1.2,TLSv1.1,TLSv1")], &[]), tls12);
    assert_eq!(negotiate(&[], &[("ssl.protocol", "TLSv1.2")]), tls12);
    assert_eq!(negotiate(&[("ssl.protocol", "TLSv1.2")], &[]), tls13);
    assert_eq!(negotiate(&aes128, &[]), "TLS13_AES_128_GCM_SHA256");
    assert_eq!(negotiate(&[(SUITES, &mixed)], &[]), chacha);
    assert_has(&negotiate(&[(PROTOCOLS, "TLSv1.3")], &[(PROTOCOLS, "TLSv1.2")]), "no TLS version");
    assert_has(&negotiate(&aes128, &[(SUITES, "TLS_AES_256_GCM_SHA384")]), "no cipher suite");
    let server = pki.server("server.pem", &[(SUITES, &mixed), (PROTOCOLS, "TLSv1,TLSv1.2")]);
    assert_has(&server.warnings()[0], "TLSv1 is obsolete");
    assert_has(&server.warnings()[1], "TLS_RSA_WITH_AES_128_CBC_SHA");
}

#[test]
fn a_setting_that_cannot_be_honoured_is_named() {
    let pki = Pki::new("");
    for (name, value) in [
        (PROTOCOLS, "TLSv1.1"),
        (PROTOCOLS, "TLSv1.2,TLSv9"),
        (SUITES, "TLS_RSA_WITH_AES_128_CBC_SHA"),
        (SUITES, "ECDHE-RSA-AES128-GCM-SHA256"),
        ("ssl.protocol", "DTLS"),
        ("ssl.client.auth", "true"),
        ("ssl.keystore.type", "PKCS11"),
        ("ssl.truststore.type", "BCFKS"),
        ("ssl.provider", "BCJSSE"),
        ("ssl.engine.factory.class", "com.example.Factory"),
        ("ssl.trustmanager.algorithm", "Spiffe"),
        ("ssl.endpoint.identification.algorithm", "htps"),
        ("ssl.principal.mapping.rules", "RULE:(/x/"),
        ("ssl.keystore.location", ""),
        (TRUST, ""),
        ("ssl.keymanager.algorithm", "Spiffe"),
        ("ssl.crl.location", "ca.crt"),
    ] {
        let error = pki.error("server.pem", &[(name, value)]);
        assert!(error.starts_with(&format!("{name}: ")), "{error}");
    }
    let key = pki.read("server.key");
    assert_has(&pki.error("server.pem", &[("ssl.keystore.key", &key)]), "cannot be combined");
    assert_has(&pki.error("", &[("ssl.keystore.key", &key)]), "ssl.keystore.certificate.chain");
    assert_eq!(pki.error(&key, &[]), "ssl.keystore.location: must be a path, but holds PEM text");
}

#[test]
fn client_authentication_needs_a_trusted_certificate_and_its_key() {
    let pki = Pki::new(
        "issue other self /CN=other $CA; issue stranger other /CN=stranger $V3; issue old ca /CN=old
         issue web ca /CN=web extendedKeyUsage=serverAuth",
    );
    let authority = Authority::new("second").expect("a CA");
    let expired = authority.issue_valid("CN=expired", &[], 0, 86_400).expect("a certificate");
    fs::write(pki.path("expired.pem"), expired.keystore_pem()).expect("a write");
    fs::write(pki.path("ca.crt"), pki.read("ca.crt") + &authority.certificate_pem())
        .expect("a write");
    for (mode, keystore, expected) in [
        ("none", "alice.pem", "User:ANONYMOUS"),
        ("requested", "alice.pem", "User:CN=alice"),
        ("requested", "", "User:ANONYMOUS"),
        ("requested", "stranger.pem", "User:ANONYMOUS"),
        ("requested", "expired.pem", "expired on"),
        ("required", "", "presented no certificate"),
        ("required", "web.pem", "clientAuth"),
    ] {
        let server = pki.server("server.pem", &[("ssl.client.auth", mode)]);
        assert_has(&connect(&server, &pki.client(keystore, &[])), expected);
    }
    for version in ["TLSv1.2", "TLSv1.3"] {
        let (server, client) =
            (pki.server("server.pem", &[(PROTOCOLS, version)]), pki.client("", &[]));
        for name in ["alice", "old"] {
            let attempt = |key: &str| {
                handshake(&server, presenting(&client, pki.chain(name), &pki.read(key)))
            };
            attempt(&format!("{name}.key")).expect("the certificate's own key");
            assert_has(&attempt("stranger.key").expect_err("another key"), "does not verify");
        }
    }
}

#[test]
fn the_work_for_one_chain_is_bounded() {
    let pki = Pki::new(
        r#"issue twin self /CN=ca $CA; for n in $(seq 101); do cat twin.crt; done > twins.crt
         cat ca.crt >> twins.crt
         openssl x509 -in alice.crt -out alone.crt; cp alice.key alone.key
         cp alice.key long.key; cat alice.crt{,,,,,} > long.crt
         issue wide ca /CN=wide $CA "nameConstraints=$(seq -s, -f 'excluded;DNS:%g.a' 600)"
         issue many wide /CN=many "subjectAltName=$(seq -s, -f 'DNS:%g.b' 600)""#,
    );
    let client = pki.client("", &[]);
    for (name, trust) in [("alone", "twins.crt"), ("long", "ca.crt"), ("many", "ca.crt")] {
        let server = pki.server("server.pem", &[(TRUST, trust)]);
        let client = presenting(&client, pki.chain(name), &pki.read(&format!("{name}.key")));
        assert_has(&handshake(&server, client).expect_err(name), "too many issuers or names");
    }
}

#[test]
fn host_names_are_checked_by_javas_rules() {
    let pki = Pki::new(
        "issue cn ca /CN=Kafka.example.com
         issue ip ca /CN=kafka.example.com subjectAltName=IP:127.0.0.1,IP:::1
         issue ipcn ca /CN=127.0.0.1
         issue wild ca /CN=x 'subjectAltName=DNS:*.example.com,DNS:b*.example.org,DNS:*'
         issue underscore ca /CN=x subjectAltName=DNS:kafka_1
         issue limited ca /CN=limited $CA 'nameConstraints=permitted;DNS:example.org'
         issue inside limited /CN=kafka.example.org $V3
         issue outside limited /CN=kafka.example.com $V3
         issue dotted ca /CN=dotted $CA 'nameConstraints=permitted;DNS:.example.org'
         issue below dotted /CN=x subjectAltName=DNS:a.example.org
         openssl x509 -in outside.crt | cat outside.key - > outside-alone.pem
         issue other self /CN=other $CA",
    );
    let client = pki.client("alice.pem", &[]);
    let unchecked = pki.client("alice.pem", &[("ssl.endpoint.identification.algorithm", "")]);
    for (name, accepted, rejected) in [
        ("server", "localhost LOCALHOST", "server 127.0.0.1 a_b"),
        ("cn", "kafka.example.com", "example.com"),
        ("ip", "127.0.0.1 [::1] kafka.example.com", "127.0.0.2"),
        ("ipcn", "", "127.0.0.1"),
        ("wild", "a.example.com b1.example.org", "x example.com a.b.example.com a.example.org"),
        ("inside", "kafka.example.org", "example.org"),
        ("below", "a.example.org", "example.org"),
        // Java rejects this host whatever the certificate says.
        ("underscore", "kafka_1", "kafka_2"),
    ] {
        let server = pki.server(&format!("{name}.pem"), &[]);
        for host in accepted.split_whitespace() {
            assert_eq!(connect_to(&server, &client, host), "User:CN=alice", "{name} {host}");
            assert!(server.is_valid_for(host), "{name} {host}");
        }
        for host in rejected.split_whitespace() {
            assert_has(&connect_to(&server, &client, host), &format!("not for {host:?}"));
            assert!(!server.is_valid_for(host), "{name} {host}");
            assert_eq!(connect_to(&server, &unchecked, host), "User:CN=alice");
        }
    }
    let outside = pki.server("outside.pem", &[]);
    assert_has(&connect_to(&outside, &client, "kafka.example.com"), "do not permit");
    let client = pki.client("alice.pem", &[(TRUST, "limited.crt")]);
    let outside = pki.server("outside-alone.pem", &[]);
    assert_has(&connect_to(&outside, &client, "kafka.example.com"), "do not allow that host");
    // Neither another CA nor the system's CAs vouch for the server, even without the name check.
    for trust in ["other.crt", ""] {
        let client =
            pki.client("", &[(TRUST, trust), ("ssl.endpoint.identification.algorithm", "")]);
        assert_has(&connect(&pki.server("server.pem", &[]), &client), "not from a trusted CA");
    }
}

#[test]
fn dynamic_changes_are_validated() {
    let pki = Pki::new(
        "issue renewed ca /CN=SERVER subjectAltName=DNS:localhost,DNS:more
         issue renamed ca /CN=renamed subjectAltName=DNS:localhost
         issue moved ca /CN=server subjectAltName=DNS:elsewhere
         issue web ca /CN=server subjectAltName=DNS:localhost extendedKeyUsage=serverAuth
         DAYS=-1 issue expired ca /CN=server subjectAltName=DNS:localhost
         issue next self /CN=next $CA
         issue rotated next /CN=server subjectAltName=DNS:localhost
         cat ca.crt next.crt > both.crt",
    );
    let old = pki.server("server.pem", &[]);
    let update = |name, more: Pairs<'_>, inter_broker| {
        let result = old.validate_update(&pki.server(name, more), inter_broker);
        result.map_or_else(|error| error.to_string(), |()| "accepted".to_owned())
    };
    for (name, more, inter_broker, expected) in [
        ("renewed.pem", &[][..], true, "accepted"),
        ("renamed.pem", &[], false, "DistinguishedName does not match"),
        ("renamed.pem", &[("ssl.allow.dn.changes", "true")], true, "accepted"),
        ("moved.pem", &[], false, "SubjectAltNames do not match"),
        ("moved.pem", &[("ssl.allow.san.changes", "true")], true, "accepted"),
        ("rotated.pem", &[], false, "accepted"),
        ("rotated.pem", &[(TRUST, "both.crt")], true, "cannot connect"),
        ("server.pem", &[(TRUST, "next.crt")], true, "not from a trusted CA"),
        ("server.pem", &[(TRUST, "both.crt")], true, "accepted"),
    ] {
        assert_has(&update(name, more, inter_broker), expected);
    }
    let both = [(TRUST, "both.crt")];
    let rotated = pki.server("rotated.pem", &both);
    assert_eq!(pki.server("server.pem", &both).validate_update(&rotated, true), Ok(()));
    let without = pki.server("server.pem", &[(TRUST, ""), ("ssl.client.auth", "none")]);
    let error = without.validate_update(&old, false).expect_err("a new trust store");
    assert_has(&error.reason, "Cannot add SSL truststore");
    assert_eq!(old.verify_inter_broker(), Ok(()));
    assert_eq!(pki.server("expired.pem", &[]).validate_update(&old, true), Ok(()));
    assert!(old.validate_update(&pki.server("expired.pem", &[]), true).is_err());
    let error = pki.server("web.pem", &[]).verify_inter_broker().expect_err("no clientAuth");
    assert_has(&error.reason, "brokers need serverAuth and clientAuth");
}

#[test]
fn a_protocol_mismatch_is_recognised() {
    let pki = Pki::new("");
    let mut request = &b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\xff\xff"[..];
    assert!(!looks_like_tls(request));
    let mut server =
        ServerConnection::new(pki.server("server.pem", &[]).config()).expect("a server");
    server.read_tls(&mut request).expect("a read");
    let error = server.process_new_packets().expect_err("not TLS");
    assert_has(&explain(&error, Side::Server), "set security.protocol=SSL");
    let mut hello = Vec::new();
    pki.client("", &[])
        .connect("localhost")
        .expect("a host")
        .write_tls(&mut hello)
        .expect("a write");
    assert!(looks_like_tls(&hello));
}

#[test]
fn a_session_with_a_client_certificate_is_never_resumed() {
    let pki = Pki::new("");
    for version in ["TLSv1.2", "TLSv1.3"] {
        for (mode, second) in [("none", HandshakeKind::Resumed), ("required", HandshakeKind::Full)]
        {
            let server =
                pki.server("server.pem", &[("ssl.client.auth", mode), (PROTOCOLS, version)]);
            let mut config = pki.client("alice.pem", &[]).config();
            Arc::make_mut(&mut config).resumption = Resumption::default();
            for expected in [HandshakeKind::Full, second] {
                let client =
                    ClientConnection::new(config.clone(), "localhost".try_into().expect("a name"));
                let connection =
                    handshake(&server, client.expect("a client")).expect("a handshake");
                assert_eq!(connection.handshake_kind(), Some(expected), "{version} {mode}");
            }
        }
    }
}

#[test]
fn a_large_trust_store_works_and_sha1_is_reported() {
    let pki = Pki::new("SIGN=-sha1 issue weak ca /CN=localhost $V3");
    let more =
        (0..500).map(|n| Authority::new(&format!("{n:0>150}")).expect("a CA").certificate_pem());
    fs::write(pki.path("many.crt"), more.collect::<String>() + &pki.read("ca.crt"))
        .expect("a write");
    let alice = pki.client("alice.pem", &[]);
    assert_eq!(connect(&pki.server("server.pem", &[(TRUST, "many.crt")]), &alice), "User:CN=alice");
    let weak = pki.server("weak.pem", &[]);
    assert_has(&weak.warnings()[0], "signed with SHA-1");
    assert_has(&connect(&weak, &alice), "SHA-1");
}

#[test]
fn jvm_options_name_the_default_trust_store() {
    let pki = Pki::new("");
    let properties = format!(
        "listeners=SSL://127.0.0.1:{}\ninter.broker.listener.name=SSL\nkelda.admin.listener=\n\
         ssl.keystore.location=server.pem\nssl.client.auth=required",
        free_port_pair()
    );
    fs::write(pki.path("server.properties"), properties).expect("a write");
    for (options, expected) in [
        ("-Xmx1g -Djavax.net.ssl.trustStore=absent.jks", "javax.net.ssl.trustStore: cannot read"),
        ("-Djavax.net.ssl.trustStore=\"quoted.jks\"", "cannot read \"quoted.jks\":"),
        ("-Dcom.sun.net.ssl.checkRevocation=true", "revocation checks are not supported"),
    ] {
        let mut command = Command::new(build_kelda());
        command
            .current_dir(pki.path(""))
            .args(["serve", "server.properties"])
            .env("KAFKA_OPTS", options);
        assert_has(
            &run(&command, Duration::from_secs(60)).expect_err(options).to_string(),
            expected,
        );
    }
}
