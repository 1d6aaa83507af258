//! The SASL crate against an OpenID Connect provider.

use integration::harness::{Oidc, eventually};
use integration::wire::batch::now_ms;
use kelda_sasl::{ConfigError, ServerConfig};

use super::{assert_fails, client, login, lookup, with};

const NO_RETRIES: (&str, &str) = ("sasl.login.retry.backoff.max.ms", "1");

fn server(oidc: &Oidc, more: &[(&str, &str)]) -> Result<ServerConfig, ConfigError> {
    let settings =
        with(oidc.listener_settings("SECURE"), &[("sasl.enabled.mechanisms", "OAUTHBEARER")]);
    ServerConfig::new("SECURE", &lookup(&with(settings, more)), None)
}

#[test]
fn clients_log_in_with_a_secret_or_an_assertion() {
    let oidc = Oidc::start();
    let server = server(&oidc, &[]).unwrap();
    let alice = client(&oidc.client_settings("alice"));
    for _ in 0..3 {
        let identity = login(&alice, &server).unwrap();
        assert_eq!(identity.name, "alice");
        assert!((1..=600_000).contains(&(identity.expires_ms.unwrap() - now_ms())));
    }
    eventually(|| {
        anyhow::ensure!(oidc.issued("alice") == 1);
        Ok(())
    })
    .unwrap();

    let attempt =
        |name, more: &[_]| login(&client(&with(oidc.client_settings(name), more)), &server);
    let url = format!("{}/token", oidc.issuer());
    let bob = [
        ("sasl.oauthbearer.token.endpoint.url", &*url),
        ("sasl.oauthbearer.client.credentials.client.id", "bob"),
        ("sasl.oauthbearer.client.credentials.client.secret", "bob-secret"),
    ];
    assert_eq!(attempt("alice", &bob).unwrap().name, "bob");
    assert_fails(attempt("alice", &bob[..2]), r#"401 Unauthorized, error "invalid_client""#);
    assert_fails(attempt("billing", &[]), "sasl.oauthbearer.expected.audience");

    let assertion = [
        ("sasl.oauthbearer.assertion.algorithm", "ES256"),
        ("sasl.oauthbearer.assertion.private.key.file", &oidc.path("carol.pem")),
        ("sasl.oauthbearer.assertion.claim.iss", "carol"),
        ("sasl.oauthbearer.assertion.claim.sub", "carol"),
        ("sasl.oauthbearer.assertion.claim.aud", &oidc.issuer()),
        ("sasl.oauthbearer.assertion.claim.jti.include", "true"),
    ];
    assert_eq!(attempt("carol", &assertion).unwrap().name, "carol");

    let authority = kelda_tls::ca::Authority::new("another CA").unwrap();
    std::fs::write(oidc.path("ca.pem"), authority.certificate_pem()).unwrap();
    assert_fails(attempt("alice", &[]), "TLS handshake failed");
    let error = self::server(&oidc, &[]).unwrap_err();
    assert_eq!(error.setting, "sasl.oauthbearer.jwks.endpoint.url", "{error}");
}

#[test]
fn logins_survive_an_outage_and_a_key_rotation() {
    let mut oidc = Oidc::start();
    let server = server(&oidc, &[("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "200")]);
    let server = server.unwrap();
    let settings = with(oidc.client_settings("alice"), &[NO_RETRIES]);
    // This client starts a refresh at every login.
    let eager = [
        ("sasl.login.refresh.window.factor", "0"),
        ("sasl.login.refresh.window.jitter", "0"),
        ("sasl.login.refresh.min.period.seconds", "0"),
    ];
    let alice = client(&with(settings.clone(), &eager));
    let before = login(&alice, &server).unwrap();

    oidc.stop();
    assert_eq!(login(&alice, &server).unwrap(), before);
    assert!(client(&settings).start("").step(&[]).unwrap_err().retriable);

    oidc.restart();
    let bob = client(&oidc.client_settings("bob"));
    assert_fails(login(&bob, &server), "no key with the token's id");
    assert_eq!(eventually(|| login(&bob, &server)).unwrap().name, "bob");

    let brief = client(&oidc.client_settings("brief"));
    let first = login(&brief, &server).unwrap();
    eventually(|| {
        anyhow::ensure!(login(&brief, &server)?.expires_ms > first.expires_ms);
        Ok(())
    })
    .unwrap();
}
