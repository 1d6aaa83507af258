//! OAUTHBEARER with unsigned tokens, and with tokens and key sets that the tests make.
#![allow(clippy::disallowed_methods, reason = "tests start their own threads")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::hmac;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair,
    RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use kelda_sasl::{AuthError, ClientConfig, Identity, Mechanism, ServerConfig, ServerStep};
use pkcs8::pkcs5::pbes2;
use pkcs8::{LineEnding, PrivateKeyInfoRef, SecretDocument};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::{OAUTH, client, login, now_ms, server};

const INVALID: &str = r#"{"status":"invalid_token"}"#;
const SIGNED: &str = "sasl.enabled.mechanisms=OAUTHBEARER
    listener.name.secure.oauthbearer.sasl.server.callback.handler.class=\
    org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler
    sasl.oauthbearer.expected.issuer=idp
    sasl.oauthbearer.expected.audience=other, kafka";
/// The time of every signed login, in seconds.
const NOW: i64 = 1_000;

fn key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).expect("a seed")
}

fn jwk(id: u8) -> Value {
    let x = BASE64.encode(key(id).public_key());
    json!({"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x})
}

/// Valid claims with changes. A null removes the claim.
fn unsigned(header: &Value, changes: &Value) -> String {
    let claims = json!({"sub": "alice", "iss": "idp", "aud": "kafka", "iat": 900, "exp": 2000});
    let mut claims = claims.as_object().expect("an object").clone();
    claims.extend(changes.as_object().expect("an object").clone());
    claims.retain(|_, value| !value.is_null());
    [header, &claims.into()].map(|part| BASE64.encode(part.to_string())).join(".")
}

fn sign(id: u8, header: &Value, changes: &Value) -> String {
    let text = unsigned(header, changes);
    format!("{text}.{}", BASE64.encode(key(id).sign(text.as_bytes())))
}

fn token(id: u8, changes: &Value) -> String {
    sign(id, &json!({"alg": "EdDSA", "kid": id.to_string()}), changes)
}

fn send(server: &ServerConfig, message: &str) -> Result<Identity, AuthError> {
    let mut session = server.start(Mechanism::OAuthBearer).expect("an enabled mechanism");
    match session.step(message.as_bytes(), &(), NOW * 1000)? {
        ServerStep::Done { identity, .. } => Ok(identity),
        ServerStep::Challenge(json) => {
            let pending = session.pending_failure().cloned();
            let error = session.step(b"\x01", &(), 0).expect_err("a rejected token");
            assert_eq!((error.message.as_bytes(), Some(&error)), (&*json, pending.as_ref()));
            Err(error)
        }
    }
}

fn present(server: &ServerConfig, token: &str) -> Result<Identity, AuthError> {
    send(server, &format!("n,,\x01auth=Bearer {token}\x01\x01"))
}

fn with_keys(keys: &[Value], properties: &str) -> ServerConfig {
    let file = NamedTempFile::new().expect("a file");
    fs::write(&file, json!({"keys": keys}).to_string()).expect("the keys are written");
    let url = format!("sasl.oauthbearer.jwks.endpoint.url=file://{}", file.path().display());
    server(&format!("{SIGNED}\n{url}\n{properties}"), "").expect("valid settings")
}

#[test]
fn the_unsecured_validator_accepts_unsigned_tokens_and_causes_a_warning() {
    let file = format!("KafkaServer {{ {OAUTH} unsecuredValidatorRequiredScope='a b'; }};");
    let class = "internals.unsecured.OAuthBearerUnsecuredValidator";
    let server = server(&SIGNED.replace("OAuthBearerValidator", class), &file).unwrap();
    assert!(server.warnings()[0].contains("any client can log in as any user"));
    let attempt = |options| {
        let entry = format!("{OAUTH} unsecuredLoginStringClaim_sub=alice {options};");
        let client = client(&format!("sasl.mechanism=OAUTHBEARER\nsasl.jaas.config={entry}"));
        login(&client.unwrap(), &server, &())
    };
    let before = now_ms();
    let identity =
        attempt("unsecuredLoginListClaim_scope='|b|a' unsecuredLoginExtension_id=1").unwrap();
    assert_eq!(identity.name, "alice");
    assert!((before..=now_ms()).contains(&(identity.expires_ms.unwrap() - 3_600_000)));
    let narrow = attempt("unsecuredLoginStringClaim_scope=a").unwrap_err();
    assert_eq!(narrow.message, r#"{"status":"insufficient_scope", "scope":"[a, b]"}"#);
    assert_eq!(attempt("unsecuredLoginLifetimeSeconds=0").unwrap_err().message, INVALID);
    assert_eq!(present(&server, &token(1, &json!({}))).unwrap_err().message, INVALID);
}

#[test]
fn the_message_follows_rfc_7628() {
    let server = with_keys(&[jwk(1)], "");
    let token = token(1, &json!({}));
    let valid =
        format!("n,a=alice,\x01host=example.com\x01port=143\x01auth=Bearer {token}\x01\x01");
    assert_eq!(send(&server, &valid).unwrap().expires_ms, Some(2_000_000));
    assert!(send(&server, &valid.replace("Bearer", "bEARER ")).is_ok());
    assert_eq!(
        send(&server, &valid.replace("a=alice", "a=admin")).unwrap_err().message,
        "Authentication failed: Client requested an authorization id (admin) that is different \
         from the token's principal name (alice)"
    );
    for (from, to) in
        [("n,", "y,"), ("Bearer", "Basic"), ("auth=", "x="), ("port", "p0rt"), ("\x01\x01", "\x01")]
    {
        let error = send(&server, &valid.replace(from, to)).unwrap_err();
        assert_eq!(error.cause, "malformed OAUTHBEARER message", "{to}");
    }
}

#[test]
fn claims_are_checked_with_the_clock_skew() {
    let server = with_keys(&[jwk(1)], "");
    for valid in
        [json!({"exp": NOW - 29}), json!({"nbf": NOW + 30}), json!({"aud": ["x", "kafka"]})]
    {
        assert_eq!(present(&server, &token(1, &valid)).unwrap().name, "alice");
    }
    for (changes, cause) in [
        (json!({"exp": NOW - 30}), "expired"),
        (json!({"exp": null}), "no exp"),
        (json!({"exp": "2000"}), "not a time"),
        (json!({"iat": null}), "no iat"),
        (json!({"iat": 3000}), "before its iat"),
        (json!({"nbf": NOW + 31}), "not valid yet"),
        (json!({"iss": "idp\nforged"}), r#"issuer "idp\nforged""#),
        (json!({"iss": null}), "issuer"),
        (json!({"aud": "kafka2"}), "audience"),
        (json!({"aud": null}), "audience"),
        (json!({"sub": " "}), "no user name"),
        (json!({"sub": 7}), "no user name"),
        (json!({"scope": ["a", "a"]}), "repeated scope"),
    ] {
        let error = present(&server, &token(1, &changes)).unwrap_err();
        assert!(error.message == INVALID && error.cause.contains(cause), "{changes}: {error}");
    }
    let custom = "sasl.oauthbearer.sub.claim.name=name\nsasl.oauthbearer.clock.skew.seconds=0";
    let server = with_keys(&[jwk(1)], custom);
    assert_eq!(present(&server, &token(1, &json!({"name": "bob"}))).unwrap().name, "bob");
    assert!(present(&server, &token(1, &json!({"name": "bob", "exp": NOW}))).is_err());
    let server = with_keys(&[jwk(1)], "sasl.oauthbearer.scope.claim.name=scp");
    assert!(present(&server, &token(1, &json!({"scp": [""]}))).is_err());
}

#[test]
fn only_a_signing_key_of_the_set_can_sign() {
    let mut encryption = jwk(2);
    encryption["use"] = "enc".into();
    let symmetric = json!({"kty": "oct", "kid": "s", "k": BASE64.encode("secret")});
    let server = with_keys(&[json!({"kty": "new"}), encryption, symmetric, jwk(3), jwk(1)], "");
    assert!(server.warnings()[0].contains("are ignored"));
    let same = json!({});
    assert!(present(&server, &sign(1, &json!({"alg": "EdDSA"}), &same)).is_ok());
    let with_hmac = |id: &str, secret: &[u8]| {
        let text = unsigned(&json!({"alg": "HS256", "kid": id}), &same);
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), text.as_bytes());
        format!("{text}.{}", BASE64.encode(tag))
    };
    let header = json!({"alg": "EdDSA", "kid": "1"});
    let valid = token(1, &same);
    let signature = valid.rsplit('.').next().unwrap();
    for forged in [
        token(2, &same),
        token(4, &same),
        sign(3, &header, &same),
        sign(4, &json!({"alg": "EdDSA", "jwk": jwk(4)}), &same),
        sign(1, &json!({"alg": "EdDSA", "kid": "1", "crit": ["x"]}), &same),
        format!("{}.{signature}", unsigned(&header, &json!({"sub": "admin"}))),
        unsigned(&header, &same) + ".",
        unsigned(&json!({"alg": "none"}), &same) + ".",
        with_hmac("1", key(1).public_key().as_ref()),
        with_hmac("s", b"secret"),
        "opaque".to_owned(),
    ] {
        let error = present(&server, &forged).expect_err(&forged);
        assert!(error.message == INVALID && !error.cause.contains(&forged), "{error}");
    }
}

#[test]
fn a_validator_needs_keys_an_issuer_and_an_audience() {
    let error =
        |properties: &str| server(&format!("{SIGNED}\n{properties}"), "").unwrap_err().setting;
    for value in ["", "file:/nonexistent", "ftp://127.0.0.1/keys"] {
        let url = "sasl.oauthbearer.jwks.endpoint.url";
        assert_eq!(error(&format!("{url}={value}")), url);
    }
    let class = "sasl.oauthbearer.jwt.validator.class";
    let unverifying = "org.apache.kafka.common.security.oauthbearer.ClientJwtValidator";
    assert_eq!(error(&format!("{class}={unverifying}")), class);
    for (expected, consent, claim) in [
        ("sasl.oauthbearer.expected.issuer", "sasl.oauthbearer.allow.unverified.issuer", "iss"),
        ("sasl.oauthbearer.expected.audience", "sasl.oauthbearer.allow.unverified.audience", "aud"),
    ] {
        assert_eq!(error(&format!("{expected}=")), expected);
        let consent = format!("{expected}=\n{consent}=true");
        let server = with_keys(&[jwk(1)], &consent);
        assert_eq!(server.warnings().len(), 1);
        assert!(present(&server, &token(1, &json!({claim: "any"}))).is_ok());
    }
}

/// Waits for one request, responds, and returns the request.
fn respond(listener: &TcpListener, status: u16, body: &str) -> String {
    let (mut stream, _) = listener.accept().expect("a connection");
    let mut reader = BufReader::new(&stream);
    let headers = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let mut request = headers.collect::<Vec<_>>().join("\n");
    let length = request.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    request.push('\n');
    reader.take(length.unwrap_or(0)).read_to_string(&mut request).expect("the body");
    let length = body.len();
    let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).expect("the response is sent");
    request
}

#[test]
fn refreshes_are_spaced_and_keep_the_last_good_keys() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let set = |id| json!({"keys": [jwk(id)]}).to_string();
    let properties = format!(
        "{SIGNED}\nsasl.oauthbearer.jwks.endpoint.url=http://{}/keys
        sasl.oauthbearer.jwks.endpoint.retry.backoff.ms=1
        sasl.oauthbearer.jwks.endpoint.refresh.ms=600000
        sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=200",
        listener.local_addr().unwrap()
    );
    let starting = thread::spawn(move || server(&properties, "").unwrap());
    respond(&listener, 200, &set(1));
    let server = starting.join().unwrap();
    let accepts = |id| present(&server, &token(id, &json!({}))).is_ok();

    let start = Instant::now();
    assert!(!accepts(2));
    for (status, body) in [(503, set(2)), (200, "<html>".into()), (200, "{}".into())] {
        respond(&listener, status, &body);
        assert!(accepts(1) && !(0..20).any(|_| accepts(2)));
    }
    respond(&listener, 200, &set(2));
    assert!(start.elapsed() >= Duration::from_millis(600));
    // Only a finished refresh is followed by another one.
    assert!(!accepts(3));
    respond(&listener, 503, "");
    assert!(accepts(2) && !accepts(1));

    respond(&listener, 200, r#"{"keys":[]}"#);
    assert!(!accepts(3));
    respond(&listener, 503, "");
    assert!(!accepts(2), "a withdrawn key is not trusted");
}

#[test]
fn a_client_reads_its_token_from_a_file() {
    let file = NamedTempFile::new().unwrap();
    let client = client(&format!(
        "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:{}
        sasl.login.callback.handler.class=\
        org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
        file.path().display()
    ))
    .unwrap();
    let error = client.start("").step(&[]).unwrap_err();
    assert!(error.message.contains("sasl.oauthbearer.token.endpoint.url"), "{error}");
    fs::write(&file, token(1, &json!({"exp": now_ms() / 1000 + 3600})) + "\n").unwrap();
    assert!(client.start("").blocks());
    assert_eq!(login(&client, &with_keys(&[jwk(1)], ""), &()).unwrap().name, "alice");
    assert!(!client.start("").blocks());
}

/// A client of a token endpoint that the test plays.
fn endpoint_client(listener: &TcpListener, properties: &str) -> ClientConfig {
    let address = listener.local_addr().expect("an address");
    let properties = format!(
        "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=http://{address}/token
        sasl.login.callback.handler.class=\
        org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
        sasl.login.connect.timeout.ms=600000\nsasl.login.read.timeout.ms=600000\n{properties}"
    );
    client(&properties).expect("valid settings")
}

fn first_message(client: &ClientConfig) -> String {
    let message = client.start("").step(&[]).expect("a token").expect("a message");
    String::from_utf8(message).expect("text")
}

fn issue(listener: &TcpListener, token: &str) -> String {
    respond(listener, 200, &json!({"access_token": token, "expires_in": 3600}).to_string())
}

#[test]
fn a_login_with_a_valid_token_does_not_wait_for_the_provider() {
    // The port stays bound, because the last refresh outlives the test.
    let listener = &*Box::leak(Box::new(TcpListener::bind("127.0.0.1:0").unwrap()));
    let client = endpoint_client(
        listener,
        "sasl.oauthbearer.client.credentials.client.id=a b
        sasl.oauthbearer.client.credentials.client.secret=c:d
        sasl.oauthbearer.header.urlencode=true
        sasl.oauthbearer.scope=x y
        sasl.login.retry.backoff.ms=1
        sasl.login.retry.backoff.max.ms=600000
        sasl.login.refresh.window.factor=0
        sasl.login.refresh.window.jitter=0
        sasl.login.refresh.buffer.seconds=0
        sasl.login.refresh.min.period.seconds=0",
    );
    thread::scope(|scope| {
        scope.spawn(|| first_message(&client));
        respond(listener, 503, "");
        let request = issue(listener, "old");
        assert!(request.contains("Basic YSUyMGI6YyUzQWQ="), "{request}");
        assert!(request.ends_with("\ngrant_type=client_credentials&scope=x%20y"), "{request}");
    });
    // The refresh is due, and the provider does not respond yet.
    assert!(!client.start("").blocks());
    assert_eq!(first_message(&client), "n,,\x01auth=Bearer old\x01\x01");
    issue(listener, "new");
    let start = Instant::now();
    while first_message(&client).contains("old") {
        assert!(start.elapsed() < Duration::from_secs(60), "the token was not replaced");
        thread::yield_now();
    }
}

#[test]
fn the_jwt_bearer_grant_sends_a_signed_or_stored_assertion() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let assertion = |properties: &str| {
        let retriever = "sasl.oauthbearer.jwt.retriever.class=\
            org.apache.kafka.common.security.oauthbearer.JwtBearerJwtRetriever";
        let client = endpoint_client(&listener, &format!("{retriever}\n{properties}"));
        thread::scope(|scope| {
            scope.spawn(|| first_message(&client));
            let request = issue(&listener, "token");
            request.split_once("jwt-bearer&assertion=").expect(&request).1.to_owned()
        })
    };
    let file = NamedTempFile::new().unwrap();
    let path = file.path().display();
    fs::write(&file, "a.b.c\n").unwrap();
    assert_eq!(assertion(&format!("sasl.oauthbearer.assertion.file={path}")), "a.b.c");

    let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let der = pair.as_der().unwrap();
    let (salt, iv) = ([1; 16], [2; 16]);
    let scheme = pbes2::Parameters::generate_pbkdf2_sha256_aes256cbc(1000, &salt, iv).unwrap();
    let key = PrivateKeyInfoRef::try_from(der.as_ref()).unwrap();
    let key = key.encrypt_with_params(scheme, "phrase").unwrap();
    fs::write(&file, key.to_pem("ENCRYPTED PRIVATE KEY", LineEnding::LF).unwrap()).unwrap();
    let template = NamedTempFile::new().unwrap();
    fs::write(&template, r#"{"header": {"kid": "k"}, "payload": {"tenant": "t"}}"#).unwrap();
    let signed = assertion(&format!(
        "sasl.oauthbearer.assertion.private.key.file={path}
        sasl.oauthbearer.assertion.private.key.passphrase=phrase
        sasl.oauthbearer.assertion.template.file={}
        sasl.oauthbearer.assertion.claim.exp.seconds=100
        sasl.oauthbearer.assertion.claim.nbf.seconds=10",
        template.path().display()
    ));
    let (text, signature) = signed.rsplit_once('.').unwrap();
    let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, pair.public_key());
    public.verify(text.as_bytes(), &BASE64.decode(signature).unwrap()).unwrap();
    let decode = |part| serde_json::from_slice(&BASE64.decode(part).unwrap()).unwrap();
    let parts: Vec<Value> = text.split('.').map(decode).collect();
    assert_eq!(parts[0], json!({"alg": "RS256", "typ": "JWT", "kid": "k"}));
    let now = parts[1]["iat"].as_i64().unwrap();
    assert_eq!(parts[1], json!({"tenant": "t", "iat": now, "exp": now + 100, "nbf": now - 10}));
}

#[test]
fn an_assertion_has_the_configured_algorithm_and_claims() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let key = SecretDocument::try_from(pair.to_pkcs8v1().unwrap().as_ref()).unwrap();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, key.to_pem("PRIVATE KEY", LineEnding::LF).unwrap()).unwrap();
    let properties = format!(
        "sasl.oauthbearer.assertion.private.key.file={}
        sasl.oauthbearer.assertion.algorithm=ES256
        sasl.oauthbearer.assertion.claim.iss=i
        sasl.oauthbearer.assertion.claim.sub=s
        sasl.oauthbearer.assertion.claim.aud=a
        sasl.oauthbearer.assertion.claim.jti.include=true",
        file.path().display()
    );
    let client = endpoint_client(&listener, &properties);
    let request = thread::scope(|scope| {
        scope.spawn(|| first_message(&client));
        issue(&listener, "token")
    });
    let decode = |part| serde_json::from_slice(&BASE64.decode(part).unwrap()).unwrap();
    let assertion = request.split_once("client_assertion=").expect(&request).1;
    let parts: Vec<Value> = assertion.split('.').take(2).map(decode).collect();
    assert_eq!(parts[0]["alg"], "ES256");
    assert_eq!([&parts[1]["iss"], &parts[1]["sub"], &parts[1]["aud"]], ["i", "s", "a"]);
    assert!(parts[1]["jti"].is_string());
}

const SECRET: &str = "sasl.oauthbearer.client.credentials.client.id=a
    sasl.oauthbearer.client.credentials.client.secret=b";

/// Fails the first request of `call`. Returns the time until it is retried, or else the error.
fn retry_delay(
    listener: TcpListener,
    success: Option<&str>,
    call: impl FnOnce() -> Result<(), String> + Send,
) -> Result<Duration, String> {
    thread::scope(|scope| {
        let start = Instant::now();
        let called = scope.spawn(call);
        respond(&listener, 503, "");
        if let Some(body) = success {
            respond(&listener, 200, body);
        }
        // A further attempt would be refused, and would change the error.
        drop(listener);
        called.join().expect("no panic").map(|()| start.elapsed())
    })
}

#[test]
fn token_requests_are_retried_as_configured() {
    let attempt = |properties: &str, success| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = endpoint_client(&listener, &format!("{SECRET}\n{properties}"));
        retry_delay(listener, success, || {
            client.start("").step(&[]).map(drop).map_err(|error| error.message)
        })
    };
    let slow = "sasl.login.retry.backoff.ms=500\nsasl.login.retry.backoff.max.ms=600000";
    assert!(attempt(slow, Some(r#"{"access_token": "t"}"#)).unwrap().as_millis() >= 500);
    assert!(attempt("sasl.login.retry.backoff.max.ms=1", None).unwrap_err().contains("503"));
}

fn key_set_properties(listener: &TcpListener, more: &str) -> String {
    let address = listener.local_addr().expect("an address");
    format!("{SIGNED}\nsasl.oauthbearer.jwks.endpoint.url=http://{address}/keys\n{more}")
}

#[test]
fn key_set_requests_are_retried_as_configured() {
    let attempt = |properties: &str, success| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let properties = key_set_properties(&listener, properties);
        retry_delay(listener, success, || server(&properties, "").map(drop).map_err(|it| it.reason))
    };
    let slow = "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms=500
        sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=600000";
    let set = json!({"keys": [jwk(1)]}).to_string();
    assert!(attempt(slow, Some(&set)).unwrap().as_millis() >= 500);
    let once = "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=1";
    assert!(attempt(once, None).unwrap_err().contains("503"));
}

#[test]
fn the_key_set_is_refreshed_without_a_login() {
    // The port stays bound, because the last refresh outlives the test.
    let listener = &*Box::leak(Box::new(TcpListener::bind("127.0.0.1:0").unwrap()));
    let properties = key_set_properties(listener, "sasl.oauthbearer.jwks.endpoint.refresh.ms=20");
    let (sender, requests) = mpsc::channel();
    let set = json!({"keys": [jwk(1)]}).to_string();
    thread::spawn(move || (0..2).try_for_each(|_| sender.send(respond(listener, 200, &set))));
    let _server = server(&properties, "").unwrap();
    for _ in 0..2 {
        requests.recv_timeout(Duration::from_secs(60)).expect("a request for the key set");
    }
}

#[test]
fn a_silent_provider_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let ca = NamedTempFile::new().unwrap();
    fs::write(&ca, kelda_tls::ca::Authority::new("CA").unwrap().certificate_pem()).unwrap();
    // The TLS handshake is part of the connection attempt.
    let https = format!(
        "sasl.oauthbearer.token.endpoint.url=https://{}/token
        sasl.jaas.config={OAUTH} ssl.truststore.location='{}';
        sasl.login.connect.timeout.ms=50",
        listener.local_addr().unwrap(),
        ca.path().display()
    );
    for timeout in [&*https, "sasl.login.read.timeout.ms=50"] {
        let properties = format!("{SECRET}\nsasl.login.retry.backoff.max.ms=1\n{timeout}");
        let (client, start) = (endpoint_client(&listener, &properties), Instant::now());
        let error = client.start("").step(&[]).unwrap_err();
        assert!(error.retriable && error.message.contains("timeout"), "{error}");
        // That is the default of both settings.
        assert!(start.elapsed() < Duration::from_secs(10), "{timeout}");
    }
}
