//! The exchange of RFC 7677, and variations of it that must fail.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::client::{Client, verify};
use super::server::Server;
use super::*;
use crate::{AuthError, Identity, ServerStep};

const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const CLIENT_FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const SERVER_FIRST: &str =
    "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
const CLIENT_FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
const SERVER_FINAL: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

fn salted() -> Vec<u8> {
    let salt = BASE64_STANDARD.decode(SALT).unwrap();
    salted_password(Mechanism::ScramSha256, "pencil", &salt, 4096).unwrap()
}

struct OneUser;

impl Credentials for OneUser {
    fn scram(&self, mechanism: Mechanism, user: &str) -> Option<ScramCredential> {
        let salt = BASE64_STANDARD.decode(SALT).unwrap();
        ScramCredential::from_salted_password(mechanism, &salted(), &salt, 4096)
            .filter(|_| user == "user")
    }

    fn delegation_token(&self, _: &str) -> Option<DelegationToken> {
        None
    }
}

fn serve(first: &str, nonce: &str, last: &str) -> Result<ServerStep, AuthError> {
    let server = Server::new(Hash::Sha256, None);
    let (exchange, _) = server.first(first.as_bytes(), nonce, &OneUser, 0)?;
    server.last(exchange, last.as_bytes(), &OneUser, 0)
}

/// A final message with a correct proof, so that only its other attributes can be wrong.
fn signed(without_proof: &str) -> String {
    let (hash, salted) = (Hash::Sha256, salted());
    let text = format!("n=user,r={CLIENT_NONCE},{SERVER_FIRST},{without_proof}");
    let signature = hash.hmac(&hash.credential(&salted, &[], 4096).stored_key, text.as_bytes());
    let proof = xor(&hash.keys(&salted).client_key, signature.as_ref());
    format!("{without_proof},p={}", BASE64_STANDARD.encode(&*proof))
}

#[test]
fn the_server_follows_rfc_7677() {
    let server = Server::new(Hash::Sha256, None);
    let (exchange, challenge) =
        server.first(CLIENT_FIRST.as_bytes(), SERVER_NONCE, &OneUser, 0).unwrap();
    assert_eq!(challenge, SERVER_FIRST.as_bytes());
    let done = ServerStep::Done { response: SERVER_FINAL.into(), identity: Identity::user("user") };
    assert_eq!(server.last(exchange, CLIENT_FINAL.as_bytes(), &OneUser, 0), Ok(done));
}

#[test]
fn the_client_follows_rfc_7677() {
    let client = Client::new(Hash::Sha256, "user", "pencil", false);
    assert_eq!(client.first(CLIENT_NONCE), CLIENT_FIRST.as_bytes());
    // The second round uses the cached salted password.
    for _ in 0..2 {
        let (message, expected) = client.prove(CLIENT_NONCE, SERVER_FIRST.as_bytes()).unwrap();
        assert_eq!(message, CLIENT_FINAL.as_bytes());
        assert_eq!(verify(&expected, SERVER_FINAL.as_bytes()), Ok(()));
        for wrong in ["", "v=", "e=other-error", &SERVER_FINAL.replace("6rri", "7rri")] {
            assert!(verify(&expected, wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}

#[test]
fn the_client_rejects_a_weak_or_foreign_challenge() {
    let client = Client::new(Hash::Sha256, "user", "pencil", false);
    for (from, to) in [
        ("i=4096", "i=4095"),
        ("i=4096", "i=0"),
        ("i=4096", "i=4000000000"),
        ("r=rOpr", "r=xOpr"),
        (SERVER_NONCE, ""),
        ("r=", "m=required,r="),
    ] {
        let challenge = SERVER_FIRST.replace(from, to);
        assert!(client.prove(CLIENT_NONCE, challenge.as_bytes()).is_err(), "{challenge}");
    }
}

#[test]
fn the_server_checks_the_nonce_the_channel_binding_and_the_proof() {
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    let cause = |last: &str| serve(CLIENT_FIRST, SERVER_NONCE, last).unwrap_err().cause;
    for wrong in [CLIENT_NONCE, SERVER_NONCE, &format!("x{nonce}"), &format!("{nonce}x")] {
        assert!(cause(&signed(&format!("c=biws,r={wrong}"))).contains("nonce"));
    }
    assert!(cause(&signed(&format!("c=eSws,r={nonce}"))).contains("channel binding"));
    assert_eq!(cause(&CLIENT_FINAL.replace("dHzb", "eHzb")), "wrong password");
    assert_eq!(cause(&CLIENT_FINAL.replace("dVQ=", "dVQA")), "wrong password");
    assert_eq!(cause(&format!("c=biws,r={nonce},p=")), "wrong password");
    assert!(cause(&format!("c=biws,r={nonce}")).contains("malformed"));
    let replayed = serve(CLIENT_FIRST, "another", CLIENT_FINAL);
    assert!(replayed.unwrap_err().cause.contains("nonce"));

    let old_librdkafka = signed(&format!("c=biws,r={CLIENT_NONCE}{nonce}"));
    assert!(serve(CLIENT_FIRST, SERVER_NONCE, &old_librdkafka).is_ok());
}

#[test]
fn the_server_rejects_malformed_first_messages_and_impersonation() {
    for first in [
        "",
        "y,,n=user,r=a",
        "p=tls-unique,,n=user,r=a",
        "n,,m=required,n=user,r=a",
        "n,,n=,r=a",
        "n,,n=us=er,r=a",
        "n,,n=user,r=",
        "n,,n=user,r=a b",
        "n,,n=user,r=a,1=2",
        "n,user,n=user,r=a",
    ] {
        let error = serve(first, SERVER_NONCE, CLIENT_FINAL).unwrap_err();
        assert_eq!(error.cause, "malformed first SCRAM message", "{first}");
    }
    let with_id = |id| serve(&CLIENT_FIRST.replace("n,,", id), SERVER_NONCE, CLIENT_FINAL);
    assert!(with_id("n,a=user,").is_ok());
    assert!(with_id("n,a=admin,").unwrap_err().message.contains("authorization id"));
}

#[test]
fn an_unknown_user_looks_like_a_wrong_password() {
    let server = Server::new(Hash::Sha256, None);
    let challenge = |first: &str| server.first(first.as_bytes(), "s", &OneUser, 0).unwrap().1;
    assert_eq!(challenge("n,,n=nobody,r=c"), challenge("n,,n=nobody,r=c"));
    assert_ne!(challenge("n,,n=nobody,r=c"), challenge("n,,n=other,r=c"));
    let unknown = serve(&CLIENT_FIRST.replace("user", "nobody"), SERVER_NONCE, CLIENT_FINAL);
    let wrong = serve(CLIENT_FIRST, SERVER_NONCE, &CLIENT_FINAL.replace("dHzb", "eHzb"));
    assert_eq!(unknown.unwrap_err().message, wrong.unwrap_err().message);
}

#[test]
fn salts_are_numbers_of_130_bits_as_in_kafka() {
    assert_eq!(base36(&[0xff; 32]), "1omfro7zwmumr3umxudzyj6scf");
    assert_eq!(base36(&[&[0; 15][..], &[1, 0]].concat()), "74");
}

#[test]
fn a_token_hmac_follows_rfc_4231() {
    let hmac = token_hmac("Jefe", "what do ya want for nothing?");
    assert_eq!((hmac.len(), &hmac[..6]), (64, &[0x16, 0x4b, 0x7a, 0x7b, 0xfc, 0xf8][..]));
}
