//! The emulator of Azure Blob Storage on loopback, with one empty container.

use std::process::{Child, Command};
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tempfile::TempDir;

use super::{free_port_pair, http, repository, spawn_bound, wait_for};

const ACCOUNT: &str = "kelda";
const KEY: &[u8] = b"kelda-test-account-key";
const CONTAINER: &str = "tiered";
const VERSION: &str = "2023-11-03";
/// Includes the first installation.
const LIMIT: Duration = Duration::from_secs(300);

/// Azurite, which keeps its blobs in memory. Killed when dropped.
#[derive(Debug)]
pub struct Azurite {
    address: String,
    child: Child,
    folder: TempDir,
}

impl Azurite {
    /// Installs the emulator if necessary, starts it and creates the container.
    ///
    /// # Panics
    /// It cannot be installed, or does not serve.
    #[must_use]
    pub fn start() -> Self {
        let (folder, port) = (super::broker::temporary(), free_port_pair());
        let mut command = Command::new(repository().join("integration/azurite/azurite.sh"));
        command.arg(port.to_string()).env("KELDA_TEST_LOG", folder.path().join("server.log"));
        command.env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{}", BASE64_STANDARD.encode(KEY)));
        let child = spawn_bound(&command).expect("Azurite starts");
        let mut server = Self { address: format!("127.0.0.1:{port}"), child, folder };
        let status = wait_for(LIMIT, || match server.child.try_wait() {
            Ok(None) => server.create_container().ok().map(Some),
            _ => Some(None),
        });
        let log = std::fs::read_to_string(server.folder.path().join("server.log"));
        assert_eq!(status.flatten(), Some(201), "Azurite does not serve: {log:?}");
        server
    }

    /// The broker settings for the prefix `cluster/`.
    #[must_use]
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let endpoint = format!("http://{}/{ACCOUNT}", self.address);
        let url = format!("az://{CONTAINER}/cluster?account={ACCOUNT}&endpoint={endpoint}");
        let key = BASE64_STANDARD.encode(KEY);
        vec![("kelda.remote.storage.url", url), ("rsm.config.storage.azure.account.key", key)]
    }

    /// Returns the response's status.
    fn create_container(&self) -> std::io::Result<u16> {
        let date = jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        // The eleven standard headers of a Shared Key signature are empty.
        let text = format!(
            "PUT{}x-ms-date:{date}\nx-ms-version:{VERSION}\n\
             /{ACCOUNT}/{ACCOUNT}/{CONTAINER}\nrestype:container",
            "\n".repeat(12)
        );
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), text.as_bytes());
        let authorization = format!("SharedKey {ACCOUNT}:{}", BASE64_STANDARD.encode(signature));
        let headers =
            [("x-ms-date", &*date), ("x-ms-version", VERSION), ("Authorization", &authorization)];
        let line = format!("PUT /{ACCOUNT}/{CONTAINER}?restype=container");
        Ok(http::send(&self.address, &line, &headers, "")?.status)
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
