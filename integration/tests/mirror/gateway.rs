//! A gateway that does the SASL logins of a hosted service, in front of a broker without any.
//! Like a service without disks, it does not offer DescribeLogDirs.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fs, thread};

use anyhow::{Result, ensure};
use bytes::Bytes;
use integration::harness::{Broker, build_kelda, free_port_pair};
use integration::wire::batch::Batch;
use integration::wire::create_named;
use integration::wire::requests::text;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, RequestHeader, ResponseHeader, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::ErrorCode;

use super::managed::{read_frame, write_frame};

const SESSION_MS: i64 = 1_000;

/// Takes a mechanism and its message. Returns the data of a success, or the text of a failure.
type Verifier = dyn Fn(&str, &[u8]) -> Result<Vec<u8>> + Send + Sync;

#[derive(Default)]
pub(super) struct Seen {
    /// Those of all requests.
    pub(super) client_ids: BTreeSet<String>,
    /// The successful logins on connections that had one before.
    pub(super) reauthentications: usize,
}

pub(super) struct Gateway {
    pub(super) address: String,
    /// It has the topic `orders` with the record `a`.
    pub(super) broker: Broker,
    seen: Arc<Mutex<Seen>>,
}

impl Gateway {
    pub(super) fn start(
        verify: impl Fn(&str, &[u8]) -> Result<Vec<u8>> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let behind = format!("127.0.0.1:{}", free_port_pair());
        let broker = Broker::start_by(|port| {
            let (direct, controller) = (format!("PLAINTEXT://127.0.0.1:{port}"), port + 1);
            let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,BEHIND:PLAINTEXT";
            vec![
                (
                    "listeners",
                    format!("{direct},BEHIND://{behind},CONTROLLER://127.0.0.1:{controller}"),
                ),
                ("advertised.listeners", format!("{direct},BEHIND://{address}")),
                ("listener.security.protocol.map", protocols.to_owned()),
            ]
        });
        create_named(&mut broker.connect(), "orders", 1, &[]);
        assert_eq!(broker.connect().produce("orders", 0, Batch::value("a").bytes()).error_code, 0);
        let (seen, verify) = (Arc::<Mutex<Seen>>::default(), Arc::new(verify));
        let own = Arc::clone(&seen);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (behind, seen, verify) =
                    (behind.clone(), Arc::clone(&own), Arc::clone(&verify));
                thread::spawn(move || serve(client, &behind, &seen, &*verify));
            }
        });
        Self { address, broker, seen }
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().expect("no panic")
    }

    /// Runs a command with these client properties, and with no other variables than these.
    pub(super) fn run(&self, line: &str, properties: &str, variables: &[(&str, &str)]) -> Output {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, properties).expect("written");
        let mut command = Command::new(build_kelda());
        command
            .args(line.split(' '))
            .args(["-b", &self.address, "--command-config"])
            .arg(file.path());
        command.env_clear().envs(variables.iter().copied()).output().expect("kelda runs")
    }
}

fn serve(mut client: TcpStream, broker: &str, seen: &Mutex<Seen>, verify: &Verifier) -> Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    let (mut mechanism, mut is_known) = (String::new(), false);
    loop {
        let frame = read_frame(&mut client)?;
        let [key, version] = [0, 2].map(|at| i16::from_be_bytes([frame[at], frame[at + 1]]));
        let (api, mut body) = (ApiKey::try_from(key).expect("an API"), Bytes::from(frame.clone()));
        let header = RequestHeader::decode(&mut body, api.request_header_version(version))?;
        let client_id = header.client_id.as_deref().unwrap_or_default().to_owned();
        seen.lock().expect("no panic").client_ids.insert(client_id);
        let mut response = Vec::new();
        let own = ResponseHeader::default().with_correlation_id(header.correlation_id);
        own.encode(&mut response, api.response_header_version(version))?;
        match api {
            ApiKey::ApiVersions => {
                write_frame(&mut broker, &frame)?;
                let mut body = Bytes::from(read_frame(&mut broker)?.split_off(4));
                let mut versions = ApiVersionsResponse::decode(&mut body, version)?;
                versions.api_keys.retain(|it| it.api_key != ApiKey::DescribeLogDirs as i16);
                versions.encode(&mut response, version)?;
            }
            ApiKey::SaslHandshake => {
                mechanism = SaslHandshakeRequest::decode(&mut body, version)?.mechanism.to_string();
                SaslHandshakeResponse::default().encode(&mut response, version)?;
            }
            ApiKey::SaslAuthenticate => {
                let message = SaslAuthenticateRequest::decode(&mut body, version)?.auth_bytes;
                let (verdict, empty) =
                    (verify(&mechanism, &message), SaslAuthenticateResponse::default());
                seen.lock().expect("no panic").reauthentications +=
                    usize::from(is_known && verdict.is_ok());
                is_known = verdict.is_ok();
                let verdict = match verdict {
                    Ok(data) => {
                        empty.with_auth_bytes(data.into()).with_session_lifetime_ms(SESSION_MS)
                    }
                    Err(error) => empty
                        .with_error_code(ErrorCode::SaslAuthenticationFailed.code())
                        .with_error_message(Some(text(&error.to_string()))),
                };
                verdict.encode(&mut response, version)?;
            }
            _ => {
                ensure!(is_known, "no login");
                write_frame(&mut broker, &frame)?;
                response = read_frame(&mut broker)?;
            }
        }
        write_frame(&mut client, &response)?;
    }
}
