//! No test here opens a store, so none can contact an address.

use super::*;

const S3_CLASS: &str =
    "rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.s3.S3Storage";
const KEYS: &str = "AWS_ACCESS_KEY_ID=key-id AWS_SECRET_ACCESS_KEY=hush";

/// Parses settings and variables that are given as `NAME=VALUE` words.
fn parse(words: &str) -> Result<Option<StoreConfig>, Error> {
    let lookup = |name: &str| {
        let mut pairs = words.split_whitespace().filter_map(|word| word.split_once('='));
        pairs.find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
    };
    StoreConfig::from_sources(lookup, lookup)
}

fn config(words: &str) -> StoreConfig {
    parse(words).unwrap().unwrap()
}

fn bucket(words: &str) -> Bucket {
    match config(words).location {
        Location::Bucket(bucket) => *bucket,
        Location::Directory(_) => panic!("a directory"),
    }
}

fn s3(words: &str) -> S3 {
    match bucket(words).service {
        Service::S3(s3) => s3,
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_url_is_enough() {
    assert!(parse(KEYS).unwrap().is_none());
    for (url, shown, prefix) in [
        ("s3://data", "s3://data/", ""),
        ("s3://data/a/b", "s3://data/a/b/", "a/b/"),
        ("gs://data/a%20b/", "gs://data/a b/", "a b/"),
        ("az://data/a?account=acme", "az://data/a/", "a/"),
        ("file:///srv/tiered", "file:///srv/tiered", ""),
    ] {
        let others = "GOOGLE_APPLICATION_CREDENTIALS=key.json AZURE_STORAGE_KEY=hush";
        let config = config(&format!("{URL}={url} {KEYS} {others}"));
        assert_eq!((&*config.to_string(), config.prefix()), (shown, prefix));
        assert_eq!(config.chunk_size(), 4 << 20);
    }
}

#[test]
fn the_plugins_settings_work_unchanged_and_override_the_environment() {
    let words = format!(
        "{MANAGER_CLASS}={AIVEN_MANAGER} {S3_CLASS} rsm.config.chunk.size=1024 \
         rsm.config.key.prefix=east- rsm.config.storage.s3.bucket.name=data \
         rsm.config.storage.s3.region=eu-west-1 rsm.config.storage.s3.endpoint.url=http://s3:9000/ \
         rsm.config.storage.s3.path.style.access.enabled=true \
         rsm.config.storage.s3.multipart.upload.part.size=26214400 \
         rsm.config.storage.aws.access.key.id=own rsm.config.storage.aws.secret.access.key=word \
         rsm.config.upload.rate.limit.bytes.per.second=2000000 \
         rsm.config.fetch.chunk.cache.path=/cache rsm.config.fetch.chunk.cache.size=5000 \
         {KEYS} AWS_SESSION_TOKEN=other AWS_REGION=us-west-2 AWS_ENDPOINT_URL=http://other"
    );
    let (config, bucket, s3) = (config(&words), bucket(&words), s3(&words));
    assert_eq!((config.prefix(), config.chunk_size()), ("east-", 1024));
    assert_eq!((config.upload_rate, config.cache_bytes), (Some(2_000_000), 5000));
    assert_eq!(config.cache_directory, Some("/cache".into()));
    assert_eq!((bucket.endpoint.as_deref(), bucket.part_bytes), (Some("http://s3:9000"), 25 << 20));
    assert_eq!((&*s3.region, s3.path_style), ("eu-west-1", Some(true)));
    let (id, secret) = (Secret("own".into()), Secret("word".into()));
    assert_eq!(s3.credentials, AwsCredentials::Keys { id, secret, token: None });
}

#[test]
fn uploads_have_a_checksum_unless_a_setting_turns_it_off() {
    let (url, flag) = (format!("{URL}=s3://data"), "rsm.config.storage.aws.checksum.check.enabled");
    for (words, expected) in [
        (url.clone(), Some(Checksum::Md5)),
        (format!("{URL}=gs://data GOOGLE_SERVICE_ACCOUNT_KEY=hush"), Some(Checksum::Md5)),
        (format!("{url} {flag}=true"), Some(Checksum::Sha256)),
        (format!("{url} {flag}=false"), Some(Checksum::None)),
        (format!("{url}?checksum=none"), Some(Checksum::None)),
        (format!("{url}?checksum=crc64nvme {flag}=true"), Some(Checksum::Crc64Nvme)),
        (format!("{url}?checksum=none {flag}=true"), None),
        (format!("{url}?checksum=md5 {flag}=false"), None),
        (format!("{url}?checksum=crc"), None),
        (format!("{URL}=gs://data?checksum=sha256 GOOGLE_SERVICE_ACCOUNT_KEY=hush"), None),
    ] {
        let words = format!("{words} {KEYS}");
        match expected {
            Some(expected) => assert_eq!(bucket(&words).checksum, expected, "{words}"),
            None => assert!(parse(&words).unwrap_err().to_string().contains("checksum"), "{words}"),
        }
    }
}

#[test]
fn the_plugins_settings_may_have_another_prefix() {
    let config = config(
        "remote.log.storage.manager.impl.prefix=x. x.storage.root=data \
         x.storage.backend.class=io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
    );
    assert_eq!(config.root(), Some(Path::new("data")));
}

#[test]
fn a_metadata_service_needs_its_setting() {
    let hints = "AWS_ROLE_ARN=role AWS_WEB_IDENTITY_TOKEN_FILE=token AZURE_CLIENT_ID=id \
                 AZURE_TENANT_ID=tenant AZURE_FEDERATED_TOKEN_FILE=token \
                 rsm.config.storage.gcs.credentials.default=true \
                 rsm.config.storage.aws.credentials.provider.class=InstanceProfile";
    let allow = "kelda.remote.storage.environment.credentials=true";
    for url in ["s3://data", "gs://data", "az://data?account=acme"] {
        let error = parse(&format!("{URL}={url} {hints}")).unwrap_err().to_string();
        assert!(error.starts_with("no credentials") && error.contains(allow), "{error}");
        assert!(parse(&format!("{URL}={url} {hints} {allow}")).is_ok());
    }
    let credentials = s3(&format!("{URL}=s3://data {hints} {allow}")).credentials;
    assert!(matches!(credentials, AwsCredentials::Environment(found) if found.len() == 2));
    let credentials = s3(&format!("{URL}=s3://data {KEYS} {allow}")).credentials;
    assert!(matches!(credentials, AwsCredentials::Keys { .. }));
}

#[test]
fn a_connection_string_names_the_account_and_the_endpoint() {
    for (text, endpoint, credential) in [
        (
            "AccountName=acme;AccountKey=aHVzaA==;EndpointSuffix=core.example",
            "https://acme.blob.core.example",
            ("account_key", "aHVzaA=="),
        ),
        (
            "BlobEndpoint=https://acme.blob.example/;SharedAccessSignature=sv=1&sig=hush",
            "https://acme.blob.example",
            ("sas_token", "sv=1&sig=hush"),
        ),
    ] {
        let bucket =
            bucket(&format!("{URL}=az://data rsm.config.storage.azure.connection.string={text}"));
        let Service::Azure(azure) = bucket.service else { panic!("another service") };
        assert_eq!((&*azure.account, bucket.endpoint.as_deref()), ("acme", Some(endpoint)));
        assert_eq!(azure.credentials, [(credential.0, Secret(credential.1.into()))]);
    }
}

#[test]
fn a_storage_class_is_refused_only_if_its_objects_cannot_be_read_at_once() {
    let others = "GOOGLE_APPLICATION_CREDENTIALS=key.json AZURE_STORAGE_KEY=hush";
    for (url, setting, class, is_accepted) in [
        ("s3://data", "s3.storage.class", "GLACIER_IR", true),
        ("s3://data", "s3.storage.class", "GLACIER", false),
        ("s3://data", "s3.storage.class", "deep_archive", false),
        ("gs://data", "gcs.storage.class", "ARCHIVE", true),
        ("az://data?account=acme", "azure.access.tier", "Cold", true),
        ("az://data?account=acme", "azure.access.tier", "Archive", false),
    ] {
        let words = format!("{URL}={url} rsm.config.storage.{setting}={class} {KEYS} {others}");
        if is_accepted {
            assert_eq!(bucket(&words).storage_class.as_deref(), Some(class));
        } else {
            let error = parse(&words).unwrap_err().to_string();
            assert!(error.contains(setting) && error.contains("archive class"), "{error}");
        }
    }
}

#[test]
fn mistakes_name_their_setting_and_quote_no_secret() {
    let url = format!("{URL}=s3://data/a");
    for (words, expected) in [
        (format!("{url} rsm.config.encryption.enabled=true"), "encryption.enabled: Kelda cannot"),
        (format!("{url} rsm.config.segment.format=iceberg"), "segment.format: Kelda supports"),
        (format!("{url} {MANAGER_CLASS}=com.example.Manager"), "Kelda loads no plugins"),
        (format!("{url} rsm.config.key.prefix=b/"), "key.prefix: disagrees"),
        (format!("{url} rsm.config.storage.s3.bucket.name=other"), "bucket.name: disagrees"),
        (format!("{URL}=file:///a {S3_CLASS}"), "backend.class: disagrees"),
        (format!("{url} rsm.config.chunk.size=0"), "chunk.size: must be 1 to"),
        (format!("{url} rsm.config.storage.aws.secret.access.key=hush"), "access.key.id: "),
        (format!("{url}?endpoint=http://user:hush@s3"), "no credentials or parameters"),
        (format!("{url}?secret=hush"), "the only parameters"),
        (format!("{URL}=s3://user:hush@data"), "no credentials"),
        (format!("{URL}=s3://data/../a"), "must not contain"),
        (format!("{URL}=s3://"), "the bucket's name"),
        (format!("{URL}=file://data"), "absolute path"),
        (format!("{URL}=hush"), "must start with s3://"),
        (format!("{URL}=az://data"), "an account name is required"),
        (S3_CLASS.to_owned(), "storage.s3.bucket.name: is required"),
        ("rsm.config.storage.backend.class=S3".to_owned(), "s3.S3Storage"),
    ] {
        let error = parse(&format!("{words} {KEYS}")).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{words}: {error}");
    }
}

#[test]
fn debug_output_hides_every_credential() {
    let secrets = format!(
        "{KEYS} AWS_SESSION_TOKEN=hush GOOGLE_SERVICE_ACCOUNT_KEY=hush AZURE_STORAGE_SAS_TOKEN=hush"
    );
    for url in ["s3://data", "gs://data", "az://data?account=acme"] {
        let shown = format!("{:?}", config(&format!("{URL}={url} {secrets}")));
        assert!(shown.contains("[hidden]"), "{shown}");
        assert!(!shown.contains("hush") && !shown.contains("key-id"), "{shown}");
    }
}

#[test]
fn the_cache_has_the_configured_size() {
    let words = "kelda.remote.storage.url=file:///bucket kelda.remote.cache.bytes=7000";
    assert_eq!(config(words).cache_bytes, 7000);
}
