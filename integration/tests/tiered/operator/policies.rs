//! The policies of a bucket, storage classes, and credentials that are rotated.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use integration::harness::azurite::Azurite;
use integration::harness::s3::{self, BUCKET, S3Server, signed_headers};
use integration::harness::s3_proxy::{HttpServer, Request, response};
use integration::harness::{eventually, http};
use kelda_objects::{ErrorKind, Mistake, PutMode};
use serde_json::json;

use super::stores::{block_on, expect_finding};
use super::{Node, TOPIC};
use crate::tiered::tiers::expect;

type Settings = Vec<(&'static str, String)>;

const URL: &str = "kelda.remote.storage.url";
const GCS_FILE: &str = "rsm.config.storage.gcs.credentials.path";
const SEGMENT: &str = "cluster/t-ID/0/00000000000000000000-ID";

/// Sets a part of a bucket's configuration.
fn configure(server: &S3Server, bucket: &str, part: &str, xml: &str) -> Result<()> {
    let (address, path) = (server.address(), format!("/{bucket}"));
    let signed = signed_headers(&address, "PUT", &path, &format!("{part}="));
    let md5 = BASE64_STANDARD.encode(<md5::Md5 as md5::Digest>::digest(xml));
    let mut headers = Vec::from_iter(signed.iter().map(|(name, value)| (*name, &**value)));
    headers.push(("Content-MD5", &md5));
    let answer = http::send(&address, &format!("PUT {path}?{part}="), &headers, xml)?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(())
}

fn set_rule(server: &S3Server, actions: &str) -> Result<()> {
    let xml = format!(
        "<LifecycleConfiguration><Rule><ID>own</ID><Status>Enabled</Status>\
         <Filter><Prefix>cluster/</Prefix></Filter>{actions}</Rule></LifecycleConfiguration>"
    );
    configure(server, BUCKET, "lifecycle", &xml)
}

/// Checks the doctor's findings after the first, which says that the operations work.
#[track_caller]
fn expect_remarks(settings: &Settings, expected: &[(&str, &str)]) -> Result<()> {
    let findings = Node::configured(settings).findings(&[])?;
    assert_eq!(findings.len(), expected.len() + 1, "{findings:?}");
    expect_finding(&findings[0], "ok", "passed");
    for (finding, (level, part)) in findings[1..].iter().zip(expected) {
        expect_finding(finding, level, part);
    }
    Ok(())
}

#[test]
fn doctor_names_the_lifecycle_rule_that_a_versioned_bucket_needs() -> Result<()> {
    const VERSIONS: &str = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
                            </NoncurrentVersionExpiration>";
    const MARKERS: &str =
        "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
    let server = S3Server::start();
    if !server.is_minio() {
        return Ok(());
    }
    let settings = s3::settings(&server.address());
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    configure(&server, BUCKET, "versioning", enabled)?;
    expect_remarks(&settings, &[("warn", r#""Filter":{"Prefix":"cluster/"}"#)])?;
    set_rule(&server, VERSIONS)?;
    expect_remarks(&settings, &[("warn", "removes expired delete markers")])?;
    set_rule(&server, &format!("{VERSIONS}{MARKERS}"))?;
    expect_remarks(&settings, &[("ok", "removes old versions")])?;
    set_rule(&server, "<Expiration><Days>30</Days></Expiration>")?;
    expect_remarks(&settings, &[("warn", "\"own\" deletes current"), ("warn", "NoncurrentDays")])
}

#[test]
fn a_broker_works_in_a_bucket_with_object_lock() -> Result<()> {
    let server = S3Server::start();
    if !server.is_minio() {
        return Ok(());
    }
    let (address, path) = (server.address(), format!("/{BUCKET}"));
    assert_eq!(server.request("DELETE", &path, "")?.status, 204);
    let signed = signed_headers(&address, "PUT", &path, "");
    let mut headers = Vec::from_iter(signed.iter().map(|(name, value)| (*name, &**value)));
    headers.push(("x-amz-bucket-object-lock-enabled", "true"));
    assert_eq!(http::send(&address, &format!("PUT {path}"), &headers, "")?.status, 200);
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
                </ObjectLockConfiguration>";
    configure(&server, BUCKET, "object-lock", lock)?;
    let settings = s3::settings(&address);
    expect_remarks(&settings, &[("warn", "NoncurrentDays"), ("ok", "Object Lock keeps")])?;

    let mut node = Node::configured(&settings);
    expect(&mut node.start_filled()?, TOPIC, 0..100)?;
    node.fill_large()?;
    node.await_metric("remotelogmetadatacount", |it| it == 10.0)?;
    assert_eq!(node.verify("--checksums")?.code, 0);
    assert_eq!(node.kelda(&format!("topic delete {TOPIC}"))?.code, 0);
    eventually(|| {
        ensure!(block_on(server.store().list("cluster/tiered-"))?.is_empty());
        Ok(())
    })
}

#[test]
fn doctor_names_the_checksum_that_object_lock_requires_on_amazon() -> Result<()> {
    let server = HttpServer::start(|_| {
        let message = "A checksum is required for a put with Object Lock parameters";
        let error =
            format!("<Error><Code>InvalidRequest</Code><Message>{message}</Message></Error>");
        response(400, "", error.as_bytes())
    });
    let mut settings = s3::settings(server.address());
    settings[0].1 += "&checksum=none";
    expect_finding(&Node::configured(&settings).doctor(&[])?, "fail", "remove checksum=none");
    Ok(())
}

#[test]
fn a_read_of_an_archived_object_says_so() {
    for (status, code) in [(403, "InvalidObjectState"), (409, "BlobArchived")] {
        let error = format!("<Error><Code>{code}</Code></Error>");
        let server = HttpServer::start(move |_| response(status, "", error.as_bytes()));
        let store = s3::open(&s3::settings(server.address()));
        let error = block_on(store.get("cluster/a", None)).expect_err("the object is archived");
        assert_eq!((error.kind(), error.mistake()), (ErrorKind::Denied, Some(Mistake::Archive)));
    }
}

#[test]
fn only_segments_and_chunks_get_the_storage_class_of_s3() -> Result<()> {
    let server = S3Server::start();
    if !server.is_minio() {
        return Ok(());
    }
    let mut settings = s3::settings(&server.address());
    settings.push(("rsm.config.storage.s3.storage.class", "REDUCED_REDUNDANCY".to_owned()));
    let store = s3::open(&settings);
    for (key, size, has_class) in [
        (&*format!("{SEGMENT}.log"), 1, true),
        (&format!("{SEGMENT}2.log"), 9 << 20, true),
        (&format!("{SEGMENT}.indexes"), 9 << 20, false),
        (&format!("{SEGMENT}.rsm-manifest"), 1, false),
        ("cluster/kelda-backup/logs/t/0/1.chunk", 1, true),
        ("cluster/kelda-backup/packs/1", 1, false),
    ] {
        block_on(store.put(key, vec![1; size], PutMode::Overwrite))?;
        let head = server.request("HEAD", &format!("/{BUCKET}/{key}"), "")?.head;
        assert_eq!(head.contains("REDUCED_REDUNDANCY"), has_class, "{key}: {head}");
    }
    expect_remarks(&settings, &[])?;
    let unknown = "rsm.config.storage.s3.storage.class=UNKNOWN";
    expect_finding(&Node::configured(&settings).doctor(&[unknown])?, "fail", "that the store has");
    Ok(())
}

#[test]
fn azurite_accepts_the_access_tiers() -> Result<()> {
    let server = Azurite::start();
    let mut settings = server.settings();
    settings.push(("rsm.config.storage.azure.access.tier", "Cool".to_owned()));
    expect_remarks(&settings, &[])?;
    expect(&mut Node::configured(&settings).start_filled()?, TOPIC, 0..100)
}

/// What a mock of GCS and Azure has beyond objects.
#[derive(Clone, Copy, Default)]
struct Policies {
    /// Further header lines of an object.
    headers: &'static str,
    /// The bucket's resource in the JSON API of GCS. Without one, the request is denied.
    resource: Option<&'static str>,
    keeps_generations: bool,
    forbids_deletion: bool,
}

struct Mock {
    server: HttpServer,
    last: Arc<Mutex<Option<Request>>>,
}

impl Mock {
    fn start(policies: Policies) -> Self {
        let (objects, last) = (Mutex::default(), Arc::<Mutex<_>>::default());
        let seen = Arc::clone(&last);
        let server = HttpServer::start(move |request| {
            let answer = respond(policies, &mut objects.lock().expect("no panic"), &request);
            *seen.lock().expect("no panic") = Some(request);
            answer
        });
        Self { server, last }
    }

    fn gcs(&self) -> Settings {
        vec![
            (URL, format!("gs://tiered/cluster?endpoint=http://{}", self.server.address())),
            ("rsm.config.storage.gcs.credentials.json", r#"{"access_token":"token"}"#.to_owned()),
        ]
    }

    fn azure(&self) -> Settings {
        let address = self.server.address();
        vec![
            (URL, format!("az://tiered/cluster?account=acme&endpoint=http://{address}")),
            ("rsm.config.storage.azure.sas.token", "sv=1&sig=first".to_owned()),
        ]
    }

    /// Puts an object, and returns the request.
    fn put(&self, store: &kelda_objects::Store, key: &str) -> Result<Request> {
        block_on(store.put(key, vec![1], PutMode::Overwrite))?;
        self.last.lock().expect("no panic").take().context("no request")
    }
}

fn respond(
    policies: Policies,
    objects: &mut BTreeMap<String, Vec<u8>>,
    request: &Request,
) -> Vec<u8> {
    let error = |status, code: &str| {
        response(status, "", format!("<Error><Code>{code}</Code></Error>").as_bytes())
    };
    let headers = format!(
        "ETag: \"e\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\
         x-goog-generation: 7\r\n{}",
        policies.headers
    );
    let line = request.line.replace("%2F", "/").replace("%2D", "-").replace("%2E", ".");
    let (method, target) = line.split_once(' ').expect("a request line");
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let key = path.trim_start_matches("/tiered/");
    let is_conditional = request
        .header("if-none-match")
        .or_else(|| request.header("x-goog-if-generation-match"))
        .is_some();
    let md5 = BASE64_STANDARD.encode(<md5::Md5 as md5::Digest>::digest(&request.body));
    match (method, objects.get(key)) {
        _ if path == "/storage/v1/b/tiered" => match policies.resource {
            Some(json) if request.header("authorization") == Some("Bearer token") => {
                response(200, "", json.as_bytes())
            }
            _ => error(403, "AccessDenied"),
        },
        _ if query.contains("list") => response(200, "", listing(objects, query).as_bytes()),
        ("POST", _) => delete_batch(policies, objects, request),
        ("PUT", _) if request.header("content-md5") != Some(&md5) => error(400, "BadDigest"),
        ("PUT", Some(_)) if is_conditional => error(412, "PreconditionFailed"),
        ("PUT", _) => {
            objects.insert(key.to_owned(), request.body.clone());
            response(200, &headers, b"")
        }
        ("DELETE", _) if policies.forbids_deletion => error(403, "RetentionPolicyNotMet"),
        ("DELETE", _) => response(objects.remove(key).map_or(404, |_| 204), "", b""),
        (_, None) if policies.keeps_generations && query == "generation=7" => {
            response(200, &headers, b"")
        }
        (_, None) => response(404, "", b""),
        (_, Some(body)) if request.header("range").is_some() => {
            let range = format!("Content-Range: bytes 1000-2999/{}\r\n{headers}", body.len());
            response(206, &range, &body[1000..3000])
        }
        (_, Some(body)) => response(200, &headers, body),
    }
}

/// Azure's listing is empty, because the store looks up the key that equals the prefix.
fn listing(objects: &BTreeMap<String, Vec<u8>>, query: &str) -> String {
    if query.contains("comp=list") {
        return "<EnumerationResults><Blobs></Blobs></EnumerationResults>".to_owned();
    }
    let now = jiff::Timestamp::now();
    let rows = objects.keys().map(|key| {
        format!(
            "<Contents><Key>{key}</Key><Size>1</Size><LastModified>{now}</LastModified></Contents>"
        )
    });
    format!("<ListBucketResult>{}</ListBucketResult>", Vec::from_iter(rows).concat())
}

/// Azure's batch with one deletion.
fn delete_batch(
    policies: Policies,
    objects: &mut BTreeMap<String, Vec<u8>>,
    request: &Request,
) -> Vec<u8> {
    let status = if policies.forbids_deletion {
        "409 This operation is not permitted as the blob is immutable due to a policy."
    } else {
        let body = String::from_utf8_lossy(&request.body);
        objects.retain(|key, _| !body.contains(key));
        "202 Accepted"
    };
    let body = format!(
        "--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n\
         HTTP/1.1 {status}\r\nx-ms-version: 2023-11-03\r\n\r\n--b--\r\n"
    );
    response(202, "Content-Type: multipart/mixed; boundary=b\r\n", body.as_bytes())
}

#[test]
fn doctor_describes_the_policies_of_gcs() -> Result<()> {
    const VERSIONED: &str = r#"{"versioning": {"enabled": true}}"#;
    const COMPLETE: &str = r#"{"versioning": {"enabled": true},
        "softDeletePolicy": {"retentionDurationSeconds": "604800"},
        "lifecycle": {"rule": [
            {"action": {"type": "Delete"}, "condition": {"daysSinceNoncurrentTime": 2}}]}}"#;
    let none = Policies::default();
    let cases: [(_, &[_]); 5] = [
        (none, &[]),
        (Policies { keeps_generations: true, ..none }, &[("warn", "cannot read the rules")]),
        (Policies { resource: Some(VERSIONED), ..none }, &[("warn", "daysSinceNoncurrentTime")]),
        (
            Policies { resource: Some(COMPLETE), ..none },
            &[("ok", "removes old versions"), ("ok", "soft delete")],
        ),
        (
            Policies { headers: "x-goog-storage-class: NEARLINE\r\n", ..none },
            &[("warn", "set rsm.config.storage.gcs.storage.class=NEARLINE")],
        ),
    ];
    for (policies, expected) in cases {
        expect_remarks(&Mock::start(policies).gcs(), expected)?;
    }
    Ok(())
}

#[test]
fn doctor_describes_the_policies_of_azure() -> Result<()> {
    let headers = "x-ms-version-id: 1\r\nx-ms-access-tier: Cool\r\n\
                   x-ms-immutability-policy-until-date: Mon, 01 Jan 2024 00:00:00 GMT\r\n";
    let expected = [
        // The mock's objects have a fixed time.
        ("warn", "the clock of"),
        ("warn", r#""prefixMatch":["tiered/cluster/"]"#),
        ("ok", "version-level immutability"),
        ("warn", "set rsm.config.storage.azure.access.tier=Cool"),
    ];
    expect_remarks(&Mock::start(Policies { headers, ..Policies::default() }).azure(), &expected)
}

#[test]
fn doctor_fails_for_a_policy_that_forbids_deletions() -> Result<()> {
    let mock = Mock::start(Policies { forbids_deletion: true, ..Policies::default() });
    for settings in [mock.gcs(), mock.azure()] {
        let finding = Node::configured(&settings).doctor(&[])?;
        expect_finding(&finding, "fail", "use a bucket without a retention policy");
    }
    Ok(())
}

#[test]
fn other_objects_get_the_standard_class_of_gcs_and_azure_only_if_a_class_is_set() -> Result<()> {
    let mock = Mock::start(Policies::default());
    for (settings, setting, header, [class, standard]) in [
        (
            mock.gcs(),
            "rsm.config.storage.gcs.storage.class",
            "x-goog-storage-class",
            ["COLDLINE", "STANDARD"],
        ),
        (mock.azure(), "rsm.config.storage.azure.access.tier", "x-ms-access-tier", ["Cold", "Hot"]),
    ] {
        let plain = s3::open(&settings);
        let store = s3::open(&[settings, vec![(setting, class.to_owned())]].concat());
        for (key, expected) in
            [(&*format!("{SEGMENT}.log"), class), ("cluster/kelda-backup/leases/1", standard)]
        {
            assert_eq!(mock.put(&store, key)?.header(header), Some(expected));
            assert_eq!(mock.put(&plain, key)?.header(header), None);
        }
    }
    Ok(())
}

/// Writes each content to the file of a setting, and waits until `credential` finds its name in a
/// request.
fn expect_rotation(
    mock: &Mock,
    (url, setting): (&(&'static str, String), &'static str),
    contents: &[(&str, String)],
    credential: impl Fn(&Request) -> String,
) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, &contents[0].1)?;
    let store = s3::open(&[url.clone(), (setting, file.path().display().to_string())]);
    let mut previous = contents[0].0;
    for (name, content) in contents {
        fs::write(&file, content)?;
        eventually(|| {
            let found = credential(&mock.put(&store, "cluster/a").expect("the put succeeds"));
            assert!(found.contains(name) || found.contains(previous), "{found}");
            ensure!(found.contains(name), "the request still has {previous}");
            Ok(())
        })?;
        previous = name;
    }
    Ok(())
}

#[test]
fn a_new_sas_token_in_the_file_is_used_without_a_restart() -> Result<()> {
    let mock = Mock::start(Policies::default());
    let contents =
        [("sig=first", "sv=1&sig=first\n".into()), ("sig=a%2Bb", "?sv=1&sig=a%2Bb\n".into())];
    let setting = (&mock.azure()[0], "rsm.config.storage.azure.sas.token.file");
    expect_rotation(&mock, setting, &contents, |request| request.line.clone())
}

#[test]
fn new_keys_of_s3_in_the_file_are_used_without_a_restart() -> Result<()> {
    let mock = Mock::start(Policies::default());
    let keys = |id| (id, format!("aws.access.key.id={id}\naws.secret.access.key=hush\n"));
    let setting =
        (&s3::settings(mock.server.address())[0], "rsm.config.storage.aws.credentials.file");
    expect_rotation(&mock, setting, &["first", "second"].map(keys), |request| {
        request.header("authorization").unwrap_or_default().to_owned()
    })
}

#[test]
fn a_new_key_of_gcs_in_the_file_is_used_without_a_restart() -> Result<()> {
    let mock = Mock::start(Policies::default());
    let der = KeyPair::generate(KeySize::Rsa2048)?.as_der()?;
    let label = "PRIVATE KEY-----";
    let pem =
        format!("-----BEGIN {label}\n{}\n-----END {label}\n", BASE64_STANDARD.encode(der.as_ref()));
    // A service account signs its own tokens, so no request leaves for Google.
    let key = |id| {
        let key =
            json!({"private_key": pem, "private_key_id": id, "client_email": "a@example.com"});
        (id, key.to_string())
    };
    let contents =
        [key("first"), key("second"), ("third", json!({"access_token": "third"}).to_string())];
    expect_rotation(&mock, (&mock.gcs()[0], GCS_FILE), &contents, |request| {
        let token =
            request.header("authorization").unwrap_or_default().trim_start_matches("Bearer ");
        let header = token.split_once('.').and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it.0).ok());
        header.map_or_else(|| token.to_owned(), |it| String::from_utf8_lossy(&it).into_owned())
    })
}
