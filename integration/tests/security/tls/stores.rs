//! Key stores and trust stores in every format, whole and damaged.

use std::fs;

use integration::fuzz::tls::{self as fuzz, PASSWORD};
use kelda_tls::Store;

use super::support::{Pki, assert_has, connect};

const STORE: (&str, &str) = ("ssl.keystore.password", PASSWORD);
const KEY: (&str, &str) = ("ssl.key.password", "key-secret");
const TRUST: &str = "ssl.truststore.location";
const ALICE: &str = "User:CN=alice";

#[test]
fn stores_from_keytool_load() {
    let pki = Pki::new(
        "openssl pkcs12 -export -in server.crt -inkey server.key -name s -passout pass:store-secret -out in.p12
         copy() { keytool -importkeystore -srckeystore in.p12 -srcstorepass store-secret -srcalias s \"$@\"; }
         copy -destkeystore key.jks -deststoretype JKS -deststorepass störe-secret -destkeypass key-secret
         # Java 9 and later write PKCS12 whatever the file's name is.
         copy -destkeystore pkcs12.jks -deststorepass store-secret
         keytool -importcert -file ca.crt -keystore trust.jks -storetype JKS -storepass store-secret
         keytool -importcert -file ca.crt -keystore trust.p12 -storepass store-secret
         new() { keytool -genkeypair -storetype JKS -storepass store-secret -keypass store-secret -dname CN=localhost \"$@\"; }
         new -keyalg DSA -alias dsa -keystore dsa.jks
         cp dsa.jks two.jks
         new -keyalg RSA -keysize 2048 -alias rsa -keystore two.jks",
    );
    let alice = pki.client("alice.pem", &[]);
    let jks = ("ssl.keystore.password", "störe-secret");
    assert_eq!(connect(&pki.server("key.jks", &[jks, KEY]), &alice), ALICE);
    let server = pki.server("pkcs12.jks", &[STORE, ("ssl.keystore.type", "JKS")]);
    assert_eq!(connect(&server, &alice), ALICE);
    let password = ("ssl.truststore.password", PASSWORD);
    for trust in [
        &[(TRUST, "trust.jks"), password][..],
        &[(TRUST, "trust.jks")],
        &[(TRUST, "trust.p12"), password],
    ] {
        assert_eq!(connect(&pki.server("server.pem", trust), &alice), ALICE, "{trust:?}");
    }
    // One store with a self-signed certificate serves as both stores on both sides.
    let both = [STORE, (TRUST, "two.jks"), password];
    let principal = connect(&pki.server("two.jks", &both), &pki.client("two.jks", &both));
    assert_eq!(principal, "User:CN=localhost");
    // As in Java, the CA in a key's chain is not trusted.
    for store in [&[(TRUST, "key.jks")][..], &[(TRUST, "pkcs12.jks"), password]] {
        assert_has(&connect(&pki.server("server.pem", store), &alice), "no certificate");
    }

    let wrong = ("ssl.truststore.password", "wrong-secret");
    for (keystore, more, expected) in [
        ("key.jks", &[STORE, KEY][..], "ssl.keystore.password: is missing or wrong"),
        ("key.jks", &[jks], "ssl.key.password: is missing or wrong"),
        ("pkcs12.jks", &[jks], "ssl.keystore.password: is missing or wrong"),
        ("pkcs12.jks", &[], "ssl.keystore.password: is missing or wrong"),
        ("trust.jks", &[STORE], "found no private key"),
        ("dsa.jks", &[STORE], "-keyalg RSA"),
        ("server.pem", &[(TRUST, "trust.jks"), wrong], "ssl.truststore.password: is missing"),
        ("server.pem", &[(TRUST, "trust.p12")], "ssl.truststore.password: is missing"),
    ] {
        let error = pki.error(keystore, more);
        assert_has(&error, expected);
        assert!(!error.contains("-secret"), "{error}");
    }
    damage(&fs::read(pki.path("two.jks")).expect("a store"), fuzz::stores);
}

#[test]
fn keys_from_openssl_load() {
    let pki = Pki::new(
        "openssl genrsa -traditional -out rsa.key 2048
         openssl ecparam -genkey -name secp384r1 -out p384.key
         openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.key
         openssl genpkey -algorithm ED25519 -out ed25519.key
         for name in rsa p384 p521 ed25519; do issue $name ca /CN=localhost; done
         encrypt() { openssl pkcs8 -topk8 -in server.key -passout pass:key-secret \"${@:2}\" | cat - server.crt > $1; }
         encrypt aes.pem -v2 aes256
         encrypt des3.pem -v2 des3
         encrypt sha1.pem -v2 aes128 -v2prf hmacWithSHA1
         encrypt pbe.pem -v1 PBE-SHA1-3DES
         p12() { openssl pkcs12 -export -in server.crt -inkey server.key -passout pass:store-secret -out \"$@\"; }
         p12 new.p12
         p12 legacy.p12 -legacy
         p12 plain.p12 -keypbe NONE -certpbe NONE -nomac
         p12 empty.p12 -passout pass:
         openssl pkcs12 -export -nokeys -in ca.crt -passout pass: -out trust.p12
         openssl x509 -in ca.crt -outform DER -out ca.der
         openssl pkcs12 -in new.p12 -passin pass:store-secret -nodes | sed 's/$/\\r/' > bags.pem
         cat ca.crt server.crt server.key > reversed.pem
         openssl ec -in server.key -aes128 -passout pass:key-secret | cat - server.crt > traditional.pem
         cat alice.key server.crt > mismatch.pem
         mkfifo fifo",
    );
    let alice = pki.client("alice.pem", &[]);
    for (names, more) in [
        ("rsa.pem p384.pem p521.pem ed25519.pem bags.pem reversed.pem empty.p12", &[][..]),
        ("aes.pem des3.pem sha1.pem pbe.pem", &[KEY]),
        ("new.p12 legacy.p12 plain.p12", &[STORE]),
        ("server.pem", &[(TRUST, "trust.p12")]),
        ("server.pem", &[(TRUST, "ca.der")]),
        ("rsa.pem p384.pem", &[("ssl.enabled.protocols", "TLSv1.2")]),
    ] {
        for name in names.split(' ') {
            assert_eq!(connect(&pki.server(name, more), &alice), ALICE, "{name} {more:?}");
        }
    }
    for (name, more, expected) in [
        ("aes.pem", &[][..], "ssl.key.password: is missing or wrong"),
        ("pbe.pem", &[("ssl.key.password", "other")], "ssl.key.password: is missing or wrong"),
        ("traditional.pem", &[KEY], "openssl pkcs8 -topk8"),
        ("mismatch.pem", &[], "no certificate matches the private key"),
        ("server.ext", &[], "the format is not PEM, PKCS12 or JKS"),
        ("absent.pem", &[], "ssl.keystore.location: cannot read"),
        ("fifo", &[], "not a regular file"),
        ("server.pem", &[(TRUST, "server.key")], "found no certificate"),
    ] {
        assert_has(&pki.error(name, more), expected);
    }
    for name in ["plain.p12", "server.pem"] {
        damage(&fs::read(pki.path(name)).expect("a store"), fuzz::stores);
    }
}

#[test]
fn pem_files_in_utf16_load() {
    let pki = Pki::new(
        r"encode() { { printf '\xef\xbb\xbf'; sed 's/$/\r/' $2; } | iconv -f UTF-8 -t $1; }
         for order in LE BE; do
           encode UTF-16$order ca.crt > ca$order.crt
           encode UTF-16$order server.pem > server$order.pem
         done
         iconv -t UTF-16LE ca.crt > unmarked.crt
         cat server.key caBE.crt > appended.crt
         mkdir cas; cp server.key caLE.crt cas",
    );
    let alice = pki.client("alice.pem", &[(TRUST, ""), ("ssl.ca.location", "cas")]);
    for keystore in ["serverLE.pem", "serverBE.pem"] {
        for trust in ["caLE.crt", "caBE.crt", "unmarked.crt", "appended.crt"] {
            assert_eq!(connect(&pki.server(keystore, &[(TRUST, trust)]), &alice), ALICE, "{trust}");
        }
    }
}

#[test]
fn inline_pem_and_librdkafka_names_load() {
    let pki = Pki::new("mkdir cas; cp ca.crt cas");
    for line_break in ["\n", " ", "", "\\n"] {
        let [key, chain, ca] =
            ["server.key", "server.crt", "ca.crt"].map(|it| pki.read(it).replace('\n', line_break));
        let inline = [
            ("ssl.keystore.key", &*key),
            ("ssl.keystore.certificate.chain", &chain),
            ("ssl.truststore.certificates", &ca),
            (TRUST, ""),
        ];
        let server = pki.server("", &inline);
        let librdkafka = [
            (TRUST, ""),
            ("ssl.ca.location", "cas"),
            ("ssl.certificate.location", "alice.crt"),
            ("ssl.key.location", "alice.key"),
        ];
        assert_eq!(connect(&server, &pki.client("", &librdkafka)), ALICE);
        let settings = pki.settings("", &inline).expect("valid settings");
        let printed = format!("{settings:?} {server:?} {:?}", server.config());
        assert!(!printed.contains(&pki.read("server.key")[80..90]), "{printed}");
    }
}

#[test]
fn the_fingerprint_follows_content_and_expiry_is_reported() {
    let pki = Pki::new("ln -s server.pem link.pem; DAYS=3 issue soon ca /CN=soon");
    let settings = pki.settings("link.pem", &[]).expect("valid settings");
    let server = pki.server("link.pem", &[]);
    assert_eq!(server.warnings(), [""; 0]);
    pki.sh("cp server.pem copy.pem; ln -sf copy.pem link.pem");
    assert_eq!(settings.fingerprint(), server.fingerprint());
    pki.sh("ln -sf soon.pem link.pem");
    assert_ne!(settings.fingerprint(), server.fingerprint());

    let server = pki.server("link.pem", &[]);
    assert_eq!(settings.fingerprint(), server.fingerprint());
    assert_has(&server.warnings().join("\n"), "\"CN=soon\" in the keystore expires on");
    let listed: Vec<_> = server.certificates().iter().map(|it| (it.store, &*it.subject)).collect();
    assert_eq!(listed, [(Store::Key, "CN=soon"), (Store::Key, "CN=ca"), (Store::Trust, "CN=ca")]);
    let end = pki.sh("date +%s -d \"$(openssl x509 -in soon.crt -noout -enddate | cut -d= -f2)\"");
    assert_eq!(server.certificates()[0].not_after.to_string(), end.trim());
    pki.sh("cat alice.crt >> ca.crt");
    assert_ne!(settings.fingerprint(), server.fingerprint());
}

#[test]
fn damaged_certificates_and_settings_cause_no_panic() {
    let pki = Pki::new("issue old ca /CN=old/emailAddress=a@example.com");
    for name in ["server", "old", "ca"] {
        damage(&pki.chain(name)[0], fuzz::certificates);
    }
    damage(br"^CN=(?<n>\w+),(\QOU\E=\p{Alpha}.*?)(?!x)$/${n}$2\/$12/L,DEFAULT", fuzz::settings);
    damage(pki.read("server.key").as_bytes(), fuzz::settings);
}

/// Calls `target` with 150 truncated or altered copies of `valid`.
fn damage(valid: &[u8], target: fn(&[u8])) {
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..150 {
        let mut bytes = valid.to_vec();
        let at = random.usize(..bytes.len());
        match round % 3 {
            0 => bytes.truncate(at),
            1 => bytes[at] = random.u8(..),
            _ => bytes[at % 64.min(valid.len())] = 0xff,
        }
        target(&bytes);
    }
}
