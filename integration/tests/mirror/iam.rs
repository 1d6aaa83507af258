//! Logins to an imitation of Amazon MSK, which verifies signatures with code of its own.
//!
//! All keys are static. No test allows the role of the machine, so none asks a metadata service.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, bail, ensure};
use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use integration::harness::{Broker, wait_for};
use integration::wire::batch::Batch;

use super::gateway::Gateway;
use super::{LIMIT, Site, text};

const REGION: &str = "eu-west-1";
const SECRET: &str = "hunter2/and+more";
/// The session token of the key id `TEMPORARY`.
const TOKEN: &str = "hunter2/token+with=signs==";

type Query = BTreeMap<String, String>;

fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()))
}

fn encode(text: &str) -> String {
    let one = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(one).collect()
}

fn decode(text: &str) -> Result<String> {
    let mut parts = text.split('%');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).context("a short escape")?;
        plain.push(u8::from_str_radix(digits, 16)?.into());
        plain.push_str(rest);
    }
    Ok(plain)
}

/// The signature of a presigned GET request.
fn signature(secret: &str, (host, path): (&str, &str), query: &Query, payload: &str) -> String {
    let pairs = Vec::from_iter(query.iter().map(|(name, it)| encode(name) + "=" + &encode(it)));
    let request = ["GET", path, &pairs.join("&"), &format!("host:{host}"), "", "host", payload];
    let scope = query["X-Amz-Credential"].split_once('/').expect("a scope").1;
    let signed = ["AWS4-HMAC-SHA256", &query["X-Amz-Date"], scope, &sha256(&request.join("\n"))];
    let mac = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
    };
    let mut key = format!("AWS4{secret}").into_bytes();
    for part in scope.split('/') {
        key = mac(&key, part);
    }
    hex(mac(&key, &signed.join("\n")))
}

#[test]
fn the_verifier_reproduces_amazons_example_of_a_presigned_url() {
    let query = [
        ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
        ("X-Amz-Credential", "AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request"),
        ("X-Amz-Date", "20130524T000000Z"),
        ("X-Amz-Expires", "86400"),
        ("X-Amz-SignedHeaders", "host"),
    ];
    let query = Query::from(query.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let (secret, target) = (
        "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
        ("examplebucket.s3.amazonaws.com", "/test.txt"),
    );
    assert_eq!(
        signature(secret, target, &query, "UNSIGNED-PAYLOAD"),
        "aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
    );
}

/// The host that must be signed, and the query.
fn parse(mechanism: &str, message: &[u8]) -> Result<(String, Query)> {
    if mechanism == "AWS_MSK_IAM" {
        let mut fields: Query = serde_json::from_slice(message)?;
        let mut take = |name: &str| fields.remove(&name.to_lowercase());
        ensure!(take("version").as_deref() == Some("2020_10_22") && take("user-agent").is_some());
        ensure!(take("host").as_deref() == Some("127.0.0.1"));
        let names = "Algorithm Credential Date Expires Security-Token Signature SignedHeaders";
        let names = names.split(' ').map(|it| format!("X-Amz-{it}")).chain(["Action".to_owned()]);
        let query = names.filter_map(|name| Some((name.clone(), take(&name)?))).collect();
        ensure!(fields.is_empty(), "unknown fields");
        return Ok(("127.0.0.1".to_owned(), query));
    }
    ensure!(mechanism == "OAUTHBEARER");
    let token =
        message.strip_prefix(b"n,,\x01auth=Bearer ").and_then(|it| it.strip_suffix(b"\x01\x01"));
    let url = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token.context("no token")?)?)?;
    let host = format!("kafka.{REGION}.amazonaws.com");
    let pairs = url.strip_prefix(&format!("https://{host}/?")).context("Access denied")?.split('&');
    let pairs = pairs
        .filter_map(|it| it.split_once('='))
        .map(|(name, it)| Ok((decode(name)?, decode(it)?)));
    let mut query: Query = pairs.collect::<Result<_>>()?;
    query.remove("User-Agent").context("no user agent")?;
    Ok((host, query))
}

/// Returns the key id.
fn verify(mechanism: &str, message: &[u8]) -> Result<String> {
    let (host, mut query) = parse(mechanism, message)?;
    let given = query.remove("X-Amz-Signature").context("no signature")?;
    let time = jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", &query["X-Amz-Date"])?;
    let age = jiff::Timestamp::now().duration_since(jiff::tz::Offset::UTC.to_timestamp(time)?);
    ensure!((0..query["X-Amz-Expires"].parse()?).contains(&age.as_secs()), "Signature expired");
    ensure!(query["Action"] == "kafka-cluster:Connect" && query["X-Amz-SignedHeaders"] == "host");
    let (id, scope) = query["X-Amz-Credential"].split_once('/').context("no scope")?;
    let token = query.get("X-Amz-Security-Token").map(String::as_str);
    if scope != format!("{}/{REGION}/kafka-cluster/aws4_request", time.strftime("%Y%m%d"))
        || token != (id == "TEMPORARY").then_some(TOKEN)
        || given != signature(SECRET, (&host, "/"), &query, &sha256(""))
    {
        bail!("Access denied");
    }
    Ok(id.to_owned())
}

/// Also returns the key id of the last login.
fn msk() -> (Gateway, Arc<Mutex<String>>) {
    let last = Arc::<Mutex<String>>::default();
    let own = Arc::clone(&last);
    let gateway = Gateway::start(move |mechanism, message| {
        *own.lock().expect("no panic") = verify(mechanism, message)?;
        let response = r#"{"version":"2020_10_22","request-id":"1"}"#;
        Ok(if mechanism == "AWS_MSK_IAM" { response.into() } else { Vec::new() })
    });
    (gateway, last)
}

/// The two kinds of client files, with these JAAS options.
fn files(options: &str) -> [String; 2] {
    let (amazon, start) =
        ("software.amazon.msk.auth.iam", "security.protocol=SASL_PLAINTEXT\nsasl");
    let module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
    [
        format!(
            "{start}.mechanism = AWS_MSK_IAM
            sasl.jaas.config = {amazon}.IAMLoginModule required {options};
            sasl.client.callback.handler.class = {amazon}.IAMClientCallbackHandler\n"
        ),
        format!(
            "{start}.mechanism=OAUTHBEARER
            sasl.jaas.config={module} required {options};
            sasl.login.callback.handler.class={amazon}.IAMOAuthBearerLoginCallbackHandler
            sasl.client.callback.handler.class={amazon}.IAMOAuthBearerLoginCallbackHandler\n"
        ),
    ]
}

fn profile(name: &str, id: &str, secret: &str) -> String {
    format!("[{name}]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n")
}

#[test]
fn commands_sign_with_the_keys_of_variables_and_profiles() {
    let ((gateway, last), home) = (msk(), tempfile::tempdir().expect("a directory"));
    let profiles = [profile("default", "DEFAULT", SECRET), profile("other", "OTHER", SECRET)];
    fs::create_dir(home.path().join(".aws")).expect("a directory");
    fs::write(home.path().join(".aws/credentials"), profiles.concat()).expect("a file");
    let (home, region) = (("HOME", home.path().to_str().expect("text")), ("AWS_REGION", REGION));
    let (id, secret) = (|id| ("AWS_ACCESS_KEY_ID", id), |key| ("AWS_SECRET_ACCESS_KEY", key));
    let named = r#"awsProfileName="other" awsAddDefaultProviders="false" awsMaxRetries="7" awsMaxBackOffTimeMs="500""#;
    let cases: [(_, &[_], _); 5] = [
        ("", &[home, region, id("STATIC"), secret(SECRET)], "STATIC"),
        ("", &[region, id("TEMPORARY"), secret(SECRET), ("AWS_SESSION_TOKEN", TOKEN)], "TEMPORARY"),
        ("", &[home, region], "DEFAULT"),
        ("", &[home, region, ("AWS_PROFILE", "other")], "OTHER"),
        (named, &[home, region, id("STATIC"), secret(SECRET)], "OTHER"),
    ];
    for (options, variables, id) in cases {
        for file in files(options) {
            last.lock().expect("no panic").clear();
            let output = gateway.run("topic list", &file, variables);
            assert!(
                text(&output).contains("orders") && output.stderr.is_empty(),
                "{}",
                text(&output)
            );
            assert_eq!(*last.lock().expect("no panic"), id);
        }
    }

    let keys = [region, id("STATIC"), secret(SECRET)];
    let failures: [(_, &[_], _); 11] = [
        ("", &[region, id("STATIC"), secret("hunter2-wrong")], "Access denied; check the AWS keys"),
        ("", &[("AWS_REGION", "us-east-1"), keys[1], keys[2]], "Access denied"),
        ("", &keys[1..], "set the property kelda.aws.region"),
        ("", &[region], "no AWS credentials"),
        ("", &keys[..2], "AWS_SECRET_ACCESS_KEY"),
        ("awsProfileName=absent", &[home, keys[0], keys[1], keys[2]], "the profile is not in"),
        ("awsRoleArn=\"arn:aws:iam::1:role/a\"", &keys, "awsRoleArn is not supported"),
        ("awsRoleSecretAccessKey=hunter2", &keys, "awsRoleSecretAccessKey is not supported"),
        ("awsMskRegionProvider=a.B", &keys, "awsMskRegionProvider names a Java class"),
        ("awsMaxRetries=hunter2", &keys, "awsMaxRetries must be"),
        ("awsDebugCreds=true", &keys, "awsDebugCreds is not supported"),
    ];
    for (options, variables, cause) in failures {
        for file in files(options) {
            let output = gateway.run("topic list", &file, variables);
            let said = text(&output);
            assert_eq!(output.status.code(), Some(1), "{said}");
            assert!(said.contains(cause) && !said.contains("hunter2"), "{cause}: {said}");
        }
    }
}

#[test]
fn a_mirror_signs_again_for_each_session_and_follows_rotated_keys() {
    let ((gateway, last), mut site) = (msk(), Site::new(Broker::configured, &[]));
    let (path, next) = (site.files.path().join("credentials"), site.files.path().join("next"));
    let store = |id: &str| {
        let profiles = [profile("wrong", id, "hunter2-wrong"), profile("old", id, SECRET)];
        fs::write(&next, profiles.concat())
            .and_then(|()| fs::rename(&next, &path))
            .expect("a file");
    };
    store("FIRST");
    site.broker.set_variable("AWS_SHARED_CREDENTIALS_FILE", path.to_str().expect("text"));
    site.broker.start_again();
    let files = |name: &str| {
        files(&format!("awsProfileName={name}")).map(|it| format!("{it}kelda.aws.region={REGION}"))
    };
    for (wrong, right) in files("wrong").iter().zip(files("old")) {
        site.point_at(&gateway.address, wrong);
        let said = site.fail("mirror check old", 1);
        assert!(said.contains("Access denied: check the broker's AWS keys"), "{said}");
        site.point_at(&gateway.address, &right);
        let said = site.run("mirror check old --acls=false");
        assert!(!said.contains("ignored"), "{said}");
    }
    site.run("mirror create old --acls=false");
    for (file, id) in files("old").iter().zip(["SECOND", "THIRD"]) {
        site.point_at(&gateway.address, file);
        site.await_copy();
        store(id);
        let before = gateway.seen().reauthentications;
        let has_renewed =
            || gateway.seen().reauthentications > before && *last.lock().expect("no panic") == id;
        assert!(wait_for(LIMIT, || has_renewed().then_some(())).is_some());
        let record = Batch::value(id).bytes();
        assert_eq!(gateway.broker.connect().produce("orders", 0, record).error_code, 0);
    }
    let is_copied = || site.client().read_committed("orders", 0) == ["a", "SECOND", "THIRD"];
    assert!(wait_for(LIMIT, || is_copied().then_some(())).is_some());
    assert!(!site.broker.has_logged("hunter2"));
}
