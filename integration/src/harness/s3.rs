//! A real S3 server on loopback, with one empty bucket.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use aws_lc_rs::{digest, hmac};
use kelda_objects::{Store, StoreConfig};
use kelda_tls::ca::Identity;
use tempfile::TempDir;

use super::http::{self, HttpAnswer};
use super::{free_port_pair, repository, run, spawn_bound, wait_for};

/// The bucket that every server has.
pub const BUCKET: &str = "tiered";
/// The server's region.
pub const REGION: &str = "eu-test-1";
/// The access key id that the server accepts.
pub const ACCESS_KEY: &str = "kelda-test-access";
/// The secret key that the server accepts.
pub const SECRET_KEY: &str = "kelda-test-secret-key";

const LIMIT: Duration = Duration::from_secs(120);

/// MinIO, or with `KELDA_TEST_S3=seaweedfs`, SeaweedFS. Killed when dropped.
#[derive(Debug)]
pub struct S3Server {
    is_minio: bool,
    port: u16,
    command: Command,
    child: Option<Child>,
    folder: TempDir,
}

impl S3Server {
    /// Installs the server if necessary, starts it and creates [`BUCKET`].
    ///
    /// # Panics
    /// It cannot be installed, or does not serve.
    #[must_use]
    pub fn start() -> Self {
        let is_minio = match std::env::var("KELDA_TEST_S3").as_deref() {
            Err(_) | Ok("" | "minio") => true,
            Ok("seaweedfs") => false,
            Ok(other) => panic!("KELDA_TEST_S3 is minio or seaweedfs, not {other}"),
        };
        let mut server = Self::configured(is_minio);
        server.start_again();
        server
    }

    /// Starts MinIO with HTTPS and this certificate. [`Self::request`] cannot reach it.
    ///
    /// # Panics
    /// It cannot be installed, or does not serve.
    #[must_use]
    pub fn start_tls(identity: &Identity) -> Self {
        let mut server = Self::configured(true);
        let folder = server.folder.path();
        for directory in [folder.join("certs"), folder.join("data").join(BUCKET)] {
            std::fs::create_dir(directory).expect("a directory");
        }
        for (name, pem) in
            [("public.crt", &identity.certificate_pem), ("private.key", &identity.key_pem)]
        {
            std::fs::write(folder.join("certs").join(name), pem).expect("the file is written");
        }
        server.command.args(["--certs-dir", "certs"]);
        server.child = Some(spawn_bound(&server.command).expect("the S3 server starts"));
        let mut settings = server.tls_settings("127.0.0.1");
        settings.push(("rsm.config.storage.aws.certificate.check.enabled", "false".to_owned()));
        let store = open(&settings);
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let is_ready = wait_for(LIMIT, || runtime.block_on(store.list("cluster/")).ok());
        let log = || std::fs::read_to_string(server.folder.path().join("server.log"));
        assert!(is_ready.is_some(), "the S3 server does not serve: {:?}", log());
        server
    }

    /// The broker settings for a server with HTTPS, under a name or address of the loopback interface.
    #[must_use]
    pub fn tls_settings(&self, host: &str) -> Vec<(&'static str, String)> {
        let mut settings = settings(&format!("{host}:{}", self.port));
        settings[0].1 = settings[0].1.replace("http:", "https:");
        settings
    }

    fn configured(is_minio: bool) -> Self {
        let (folder, port) = (super::broker::temporary(), free_port_pair());
        let mut command = if is_minio { minio(port) } else { seaweedfs(port) };
        std::fs::create_dir(folder.path().join("data")).expect("a data directory");
        command.current_dir(folder.path()).env("HOME", folder.path());
        command.env("KELDA_TEST_LOG", folder.path().join("server.log"));
        Self { is_minio, port, command, child: None, folder }
    }

    /// Starts the server on its data and port, and waits until it stores objects.
    ///
    /// # Panics
    /// It does not serve.
    pub fn start_again(&mut self) {
        assert!(self.child.is_none(), "the server is running");
        self.child = Some(spawn_bound(&self.command).expect("the S3 server starts"));
        let status = |method, path: &str| Some(self.request(method, path, "").ok()?.status);
        let bucket = format!("/{BUCKET}");
        let is_ready =
            wait_for(LIMIT, || matches!(status("PUT", &bucket)?, 200 | 409).then_some(()));
        let log = || std::fs::read_to_string(self.folder.path().join("server.log"));
        assert!(is_ready.is_some(), "the S3 server does not serve: {:?}", log());
    }

    /// The process id, while the server runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Kills the server. Its data remains.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
    }

    /// Whether it is MinIO, which also checks a request's region.
    #[must_use]
    pub fn is_minio(&self) -> bool {
        self.is_minio
    }

    /// HOST:PORT.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// A store for this server with the prefix `cluster/`.
    #[must_use]
    pub fn store(&self) -> Store {
        open(&settings(&self.address()))
    }

    /// Sends a signed request without a body. `query` must be sorted and encoded.
    ///
    /// # Errors
    /// There is no response.
    pub fn request(&self, method: &str, path: &str, query: &str) -> std::io::Result<HttpAnswer> {
        let headers = signed_headers(&self.address(), method, path, query);
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let separator = if query.is_empty() { "" } else { "?" };
        http::send(&self.address(), &format!("{method} {path}{separator}{query}"), &headers, "")
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The broker settings for the prefix `cluster/` at a server or proxy.
#[must_use]
pub fn settings(address: &str) -> Vec<(&'static str, String)> {
    let url = format!("s3://{BUCKET}/cluster?region={REGION}&endpoint=http://{address}");
    vec![
        ("kelda.remote.storage.url", url),
        ("rsm.config.storage.aws.access.key.id", ACCESS_KEY.to_owned()),
        ("rsm.config.storage.aws.secret.access.key", SECRET_KEY.to_owned()),
    ]
}

/// Opens the store of these settings, of which the last of a name counts. Ignores the environment.
///
/// # Panics
/// The settings are invalid.
#[must_use]
pub fn open(settings: &[(&str, String)]) -> Store {
    let setting = |name: &str| settings.iter().rfind(|it| it.0 == name).map(|it| it.1.clone());
    let config = StoreConfig::from_sources(setting, |_| None).expect("valid settings");
    Store::open(&config.expect("a store")).expect("the store opens")
}

/// The headers of AWS Signature Version 4 for a request to `address`, apart from `Host`.
#[must_use]
pub fn signed_headers(
    address: &str,
    method: &str,
    path: &str,
    query: &str,
) -> [(&'static str, String); 3] {
    let hex = |bytes: &[u8]| {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").ok();
            text
        })
    };
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{REGION}/s3/aws4_request", &time[..8]);
    let (names, payload) = ("host;x-amz-content-sha256;x-amz-date", "UNSIGNED-PAYLOAD");
    let request = format!(
        "{method}\n{path}\n{query}\nhost:{address}\nx-amz-content-sha256:{payload}\n\
         x-amz-date:{time}\n\n{names}\n{payload}"
    );
    let hash = hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref());
    let key = scope.split('/').fold(format!("AWS4{SECRET_KEY}").into_bytes(), sign);
    let signature = hex(&sign(key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}")));
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, \
         Signature={signature}"
    );
    [
        ("x-amz-content-sha256", payload.to_owned()),
        ("x-amz-date", time),
        ("Authorization", authorization),
    ]
}

/// The program of a group of `setup.sh`, in the cache or else on PATH.
fn installed(group: &str, program: &str) -> Command {
    let mut setup = Command::new(repository().join("integration/setup.sh"));
    if let Err(error) = run(setup.arg(group), Duration::from_secs(900)) {
        panic!("{program} is not installed: {error:#}");
    }
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let cache = variable("KELDA_CACHE")
        .or_else(|| Some(variable("XDG_CACHE_HOME")?.join("kelda")))
        .or_else(|| Some(variable("HOME")?.join(".cache/kelda")));
    let cached = cache.map(|cache| cache.join(group).join("bin").join(program));
    Command::new(cached.filter(|path| path.exists()).unwrap_or_else(|| program.into()))
}

fn minio(port: u16) -> Command {
    let mut command = installed("minio", "minio");
    command.args(["server", "data", "--address"]).arg(format!("127.0.0.1:{port}"));
    command.envs([
        ("MINIO_ROOT_USER", ACCESS_KEY),
        ("MINIO_ROOT_PASSWORD", SECRET_KEY),
        ("MINIO_SITE_REGION", REGION),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    command
}

fn seaweedfs(port: u16) -> Command {
    let mut command = installed("seaweedfs", "weed");
    command.args(["server", "-dir=data", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]);
    command.args(["-s3.port.iceberg=0", "-master.telemetry=false", "-volume.max=100"]);
    command.arg("-master.volumeSizeLimitMB=64");
    for service in ["s3", "master", "volume", "filer"] {
        let port = if service == "s3" { port } else { free_port_pair() };
        command.arg(format!("-{service}.port={port}"));
        command.arg(format!("-{service}.port.grpc={}", port + 1));
    }
    command.envs([("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)]);
    command
}
