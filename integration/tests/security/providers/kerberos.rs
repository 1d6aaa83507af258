//! The SASL crate against an MIT KDC.

use std::{env, fs};

use integration::harness::Kdc;
use kelda_sasl::{ConfigError, Mechanism, ServerConfig};

use super::{assert_fails, client, kerberos_client, login, lookup, with, with_kdc};

const JAAS: &str = "listener.name.secure.gssapi.sasl.jaas.config";
const SERVICE: &str = "kafka/localhost";

fn server(jaas: &str, rules: &str) -> Result<ServerConfig, ConfigError> {
    let settings = [(JAAS, jaas), ("sasl.kerberos.principal.to.local.rules", rules)];
    ServerConfig::new("SECURE", &lookup(&with(Vec::new(), &settings)), None)
}

#[test]
fn a_keytab_logs_in_once_and_the_rules_name_the_user() {
    with_kdc(&[SERVICE, "alice", "etl/host"], |kdc| {
        let default = server(&kdc.jaas(SERVICE), "").unwrap();
        let alice = client(&kerberos_client(&kdc.jaas("alice")));
        assert!(alice.start("localhost").blocks());
        assert!(default.start(Mechanism::Gssapi).unwrap().blocks());
        let identity = login(&alice, &default).unwrap();
        assert_eq!((&*identity.name, identity.expires_ms), ("alice", None));

        let custom = server(&kdc.jaas(SERVICE), "RULE:[2:$1-$2](etl-.*)/U").unwrap();
        let etl = client(&kerberos_client(&kdc.jaas("etl/host")));
        assert_eq!(login(&etl, &default).unwrap().name, "etl");
        assert_eq!(login(&etl, &custom).unwrap().name, "ETL-HOST");
        assert_fails(login(&alice, &custom), "no rule applies");

        kdc.stop();
        assert_eq!(login(&alice, &default).unwrap().name, "alice");
        let fresh = client(&kerberos_client(&kdc.jaas("alice")));
        let error = fresh.start("localhost").step(&[]).unwrap_err();
        assert!(error.retriable, "{error}");
    });
}

#[test]
fn a_ticket_cache_logs_in() {
    with_kdc(&[SERVICE, "alice", "bob"], |kdc| {
        let server = server(&kdc.jaas(SERVICE), "").unwrap();
        let cached = |options: &str| {
            let module = "com.sun.security.auth.module.Krb5LoginModule required";
            let jaas = format!("{module} useTicketCache=true {options};");
            login(&client(&kerberos_client(&jaas)), &server)
        };
        assert_fails(cached(""), "No Kerberos credentials");
        let keytab = format!("useKeyTab=true keyTab=\"{}\" principal=bob", kdc.keytab("bob"));
        assert_eq!(cached(&keytab).unwrap().name, "bob");

        kdc.kinit("alice");
        assert_eq!(
            cached(&format!("ticketCache=\"{}\"", kdc.path("tickets"))).unwrap().name,
            "alice"
        );
        fs::copy(kdc.path("tickets"), env::var("KRB5CCNAME").unwrap()).unwrap();
        assert_eq!(cached("").unwrap().name, "alice");
    });
}

#[test]
fn replayed_damaged_and_foreign_tickets_are_rejected() {
    with_kdc(&[SERVICE, "other/localhost", "alice"], |kdc| {
        let server = server(&kdc.jaas(SERVICE), "").unwrap();
        let settings = kerberos_client(&kdc.jaas("alice"));
        let alice = client(&settings);
        let first = || alice.start("localhost").step(&[]).unwrap().unwrap();
        let send = |token: &[u8]| server.start(Mechanism::Gssapi).unwrap().step(token, &(), 0);
        let token = first();
        assert!(send(&token).is_ok());
        assert!(send(&token).unwrap_err().cause.contains("replay"));
        let mut damaged = first();
        *damaged.last_mut().unwrap() ^= 1;
        for token in [&damaged[..], &damaged[..50], b"", b"\0alice\0password"] {
            assert!(send(token).unwrap_err().message.ends_with("with SASL mechanism GSSAPI"));
        }

        let service =
            |name| client(&with(settings.clone(), &[("sasl.kerberos.service.name", name)]));
        assert_fails(login(&service("other"), &server), "other/localhost");
        assert_fails(login(&service("absent"), &server), "not found in Kerberos database");
    });
}

#[test]
fn the_keytab_is_checked_at_the_start_and_can_be_rotated() {
    with_kdc(&[SERVICE, "alice"], |kdc| {
        let jaas = kdc.jaas(SERVICE);
        for wrong in [jaas.replace(".keytab", ".absent"), jaas.replace("kafka/", "other/")] {
            let error = server(&wrong, "").unwrap_err();
            assert!(error.setting == JAAS && error.reason.contains("keytab"), "{error}");
        }
        let any = jaas.replace(&format!("{SERVICE}@{}", Kdc::REALM), "*");
        let servers = [&jaas, &any].map(|jaas| server(jaas, "").unwrap());
        kdc.rotate(SERVICE);
        let alice = client(&kerberos_client(&kdc.jaas("alice")));
        for server in &servers {
            assert_eq!(login(&alice, server).unwrap().name, "alice");
        }
    });
}
