//! PLAIN, SCRAM and delegation tokens.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kelda_sasl::{
    ClientConfig, Credentials, DelegationToken, Identity, Mechanism, ScramCredential, ServerStep,
    random_salt, salted_password, token_hmac,
};

use crate::{PLAIN, SCRAM, client, login, server};

const USER: &str = "a=b,c";
const BOTH: &str = "sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512";

/// One user with this salt, and two tokens.
struct Metadata(Vec<u8>);

impl Credentials for Metadata {
    fn scram(&self, mechanism: Mechanism, user: &str) -> Option<ScramCredential> {
        let salt = &self.0;
        let salted = salted_password(mechanism, "pässword", salt, 4096).filter(|_| user == USER)?;
        ScramCredential::from_salted_password(mechanism, &salted, salt, 4096)
    }

    fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        let (_, expires_ms) =
            [("live", i64::MAX), ("expired", 1)].into_iter().find(|it| it.0 == id)?;
        Some(DelegationToken { owner: "owner".to_owned(), expires_ms })
    }
}

#[test]
fn plain_follows_rfc_4616_with_kafkas_errors() {
    let file = format!("KafkaServer {{ {PLAIN} user_tim=tanstaaftanstaaf user_Kurt=xipj3plmq; }};");
    let server = server("sasl.enabled.mechanisms=PLAIN", &file).unwrap();
    let send = |text: &str| server.start(Mechanism::Plain).unwrap().step(text.as_bytes(), &(), 0);
    let identity = Identity { name: "tim".into(), token_id: None, expires_ms: None };
    let done = Ok(ServerStep::Done { response: Vec::new(), identity });
    assert_eq!(send("\0tim\0tanstaaftanstaaf"), done);
    assert_eq!(send("tim\0tim\0tanstaaftanstaaf"), done);
    for (message, ending) in [
        ("Ursel\0Kurt\0xipj3plmq", "an authorization id that is different from username"),
        ("\0tim\0xipj3plmq", "Authentication failed: Invalid username or password"),
        ("\0tom\0xipj3plmq", "Authentication failed: Invalid username or password"),
        ("\0\0xipj3plmq", "Authentication failed: username not specified"),
        ("\0tim\0", "Authentication failed: password not specified"),
        ("xipj3plmq", "Invalid SASL/PLAIN response: expected 3 tokens, got 1"),
        ("\0Kurt\0xipj3plmq\0\0", "Invalid SASL/PLAIN response: expected 3 tokens, got 4"),
    ] {
        let error = send(message).unwrap_err();
        assert!(error.message.ends_with(ending), "{error:?}");
        assert!(!format!("{error:?}").contains("xipj3plmq"), "{error:?}");
    }
}

#[test]
fn plain_accepts_utf_8_as_java_reads_it_from_a_properties_file() {
    let entry = format!("{PLAIN} user_jörg=\"päss\";");
    let settings = format!("sasl.enabled.mechanisms=PLAIN\nplain.sasl.jaas.config={entry}");
    let server = server(&settings, "").unwrap();
    let name = |user, password| {
        let client = ClientConfig::with_password(Mechanism::Plain, user, password).unwrap();
        login(&client, &server, &()).ok().map(|identity| identity.name)
    };
    // Both spellings are one principal, so a DENY ACL applies to both.
    assert_eq!(name("jörg", "päss").as_deref(), Some("jörg"));
    assert_eq!(name("jÃ¶rg", "pÃ¤ss").as_deref(), Some("jörg"));
    assert_eq!(name("jörg", "pÃ¶ss"), None);
}

#[test]
fn scram_authenticates_only_the_right_password() {
    let server = server(BOTH, "").unwrap();
    for mechanism in server.mechanisms() {
        let client = |password| ClientConfig::with_password(mechanism, USER, password).unwrap();
        let right = client("pässword");
        for _ in 0..2 {
            assert_eq!(login(&right, &server, &Metadata(random_salt())).unwrap().name, USER);
        }
        let error = login(&client("password"), &server, &Metadata(random_salt())).unwrap_err();
        assert_eq!(error.user.as_deref(), Some(USER));
        let expected = format!("due to invalid credentials with SASL mechanism {mechanism}");
        assert_eq!(
            error.message,
            format!("Authentication failed during authentication {expected}")
        );
        assert_eq!(
            error.during_reauthentication().message,
            format!("Authentication failed during re-authentication {expected}")
        );
    }
}

#[test]
fn a_delegation_token_logs_in_as_its_owner() {
    let enabled = server(&format!("{BOTH}\ndelegation.token.secret.key=secret"), "").unwrap();
    for mechanism in enabled.mechanisms() {
        let token = |id, secret, tokenauth| {
            let password = BASE64_STANDARD.encode(token_hmac(secret, id));
            let entry =
                format!("{SCRAM} username={id} password='{password}' tokenauth={tokenauth};");
            client(&format!("sasl.mechanism={mechanism}\nsasl.jaas.config={entry}")).unwrap()
        };
        let live = token("live", "secret", true);
        let identity = Identity {
            name: "owner".into(),
            token_id: Some("live".into()),
            expires_ms: Some(i64::MAX),
        };
        assert_eq!(login(&live, &enabled, &Metadata(random_salt())), Ok(identity));
        // The cached keys do not outlive the token.
        assert_eq!(login(&live, &enabled, &()).unwrap_err().cause, "unknown delegation token");
        for (client, server, cause) in [
            (token("live", "other", true), &enabled, "wrong password"),
            (token("live", "secret", false), &enabled, "no credential"),
            (token("expired", "secret", true), &enabled, "expired"),
            (token("live", "", true), &server(BOTH, "").unwrap(), "delegation.token.secret.key"),
        ] {
            let error = login(&client, server, &Metadata(random_salt())).unwrap_err();
            assert!(error.cause.contains(cause), "{error}");
        }
    }
}

#[test]
fn a_credential_that_changes_during_the_login_is_rejected() {
    let (server, mechanism) = (server(BOTH, "").unwrap(), Mechanism::ScramSha256);
    let config = ClientConfig::with_password(mechanism, USER, "pässword").unwrap();
    let replaced = Metadata(random_salt());
    for (later, cause) in [(&() as &dyn Credentials, "no credential"), (&replaced, "changed")] {
        let (mut client, mut server) = (config.start(""), server.start(mechanism).unwrap());
        let first = client.step(&[]).unwrap().unwrap();
        let Ok(ServerStep::Challenge(challenge)) = server.step(&first, &Metadata(random_salt()), 0)
        else {
            panic!("no challenge");
        };
        // The salt is new, so the client derives a key although it has one cached.
        assert!(client.blocks());
        let last = client.step(&challenge).unwrap().unwrap();
        assert!(server.step(&last, later, 0).unwrap_err().cause.contains(cause));
    }
}
