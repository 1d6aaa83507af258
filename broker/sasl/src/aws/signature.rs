//! Signature Version 4 for the action `kafka-cluster:Connect`, and the two messages that carry it.

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jiff::Timestamp;
use kelda_objects::AwsKeys;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use zeroize::Zeroizing;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SERVICE: &str = "kafka-cluster";
const LIFETIME_SECONDS: &str = "900";
const USER_AGENT: &str = concat!("kelda/", env!("CARGO_PKG_VERSION"));
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

type Parameters = Vec<(&'static str, String)>;

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn hash(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn query(parameters: &Parameters) -> String {
    let pairs = parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, RESERVED)));
    Vec::from_iter(pairs).join("&")
}

/// The query of a presigned `GET /` for `host`, with its signature.
fn presign(keys: &AwsKeys, host: &str, region: &str, now: Timestamp) -> Parameters {
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope =
        [&now.strftime("%Y%m%d").to_string(), region, SERVICE, "aws4_request"].map(str::to_owned);
    let mut parameters = vec![
        ("Action", format!("{SERVICE}:Connect")),
        ("X-Amz-Algorithm", ALGORITHM.to_owned()),
        ("X-Amz-Credential", format!("{}/{}", keys.id(), scope.join("/"))),
        ("X-Amz-Date", time.clone()),
        ("X-Amz-Expires", LIFETIME_SECONDS.to_owned()),
        ("X-Amz-SignedHeaders", "host".to_owned()),
    ];
    parameters.extend(keys.token().map(|token| ("X-Amz-Security-Token", token.to_owned())));
    parameters.sort();
    let request = format!("GET\n/\n{}\nhost:{host}\n\nhost\n{}", query(&parameters), hash(""));
    let signed = format!("{ALGORITHM}\n{time}\n{}\n{}", scope.join("/"), hash(&request));
    let secret = Zeroizing::new(["AWS4".as_bytes(), keys.secret().as_bytes()].concat());
    let signature = scope.iter().chain([&signed]).fold(secret, |key, text| {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes());
        Zeroizing::new(tag.as_ref().to_vec())
    });
    parameters.push(("X-Amz-Signature", hex(&signature)));
    parameters
}

/// The message of AWS_MSK_IAM, which is valid for one broker.
pub(super) fn json(keys: &AwsKeys, host: &str, region: &str, now: Timestamp) -> String {
    let fixed = [("version", "2020_10_22"), ("host", host), ("user-agent", USER_AGENT)];
    let fixed = fixed.map(|(name, value)| (name, value.to_owned()));
    let fields = presign(keys, host, region, now).into_iter().chain(fixed);
    Value::from_iter(fields.map(|(name, value)| (name.to_ascii_lowercase(), value))).to_string()
}

/// The token of OAUTHBEARER, which is a URL of the region's endpoint.
pub(super) fn token(keys: &AwsKeys, region: &str, now: Timestamp) -> String {
    let host = format!("kafka.{region}.amazonaws.com");
    let mut parameters = presign(keys, &host, region, now);
    parameters.push(("User-Agent", USER_AGENT.to_owned()));
    BASE64_URL_SAFE_NO_PAD.encode(format!("https://{host}/?{}", query(&parameters)))
}
