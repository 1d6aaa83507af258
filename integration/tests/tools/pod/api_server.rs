//! A scripted Kubernetes API server on loopback, with TLS.

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::{Context, Result, ensure};
use integration::harness::{Terminal, build_kelda};
use kelda_tls::ca::Authority;
use kelda_tls::rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use tempfile::TempDir;

/// As a status, this closes the connection without a response.
pub(super) const HANG_UP: u16 = 0;

/// The status and body of a response.
pub(super) type Reply = (u16, Value);

pub(super) fn error(status: u16, message: &str) -> Reply {
    (status, json!({"kind": "Status", "message": message, "code": status}))
}

#[derive(Debug)]
pub(super) struct Request {
    /// `METHOD TARGET`.
    pub(super) line: String,
    pub(super) authorization: String,
    pub(super) body: Value,
}

/// The exit code and output of a command, with the requests that it sent.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) code: Option<i32>,
    pub(super) output: String,
    pub(super) errors: String,
    pub(super) requests: Vec<Request>,
}

pub(super) struct ApiServer {
    pub(super) credentials: TempDir,
    address: SocketAddr,
    thread: JoinHandle<Vec<Request>>,
}

impl ApiServer {
    /// Sends the replies in order, and repeats the last one. After request N, the token is `token-N`.
    pub(super) fn start(replies: Vec<Reply>) -> Result<Self> {
        let (credentials, authority) = (tempfile::tempdir()?, Authority::new("kubernetes")?);
        let token = credentials.path().join("token");
        fs::write(&token, "token-0\n")?;
        fs::write(credentials.path().join("namespace"), "space")?;
        fs::write(credentials.path().join("ca.crt"), authority.certificate_pem())?;
        let identity = authority.issue("CN=kube-apiserver", &["127.0.0.1"])?;
        let settings = kelda_tls::Settings::from_lookup(|name| match name {
            "ssl.keystore.type" => Some("PEM".to_owned()),
            "ssl.keystore.key" => Some(identity.key_pem.clone()),
            "ssl.keystore.certificate.chain" => Some(identity.certificate_pem.clone()),
            _ => None,
        })?;
        let tls = kelda_tls::Server::new(&settings)?.config();
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let thread = std::thread::spawn(move || serve(&listener, &tls, replies.into(), token));
        Ok(Self { credentials, address, thread })
    }

    /// Runs `kelda pod WORDS` against this server, and then stops the server.
    pub(super) fn run(self, words: &str) -> Result<Outcome> {
        let output = Command::new(build_kelda())
            .arg("pod")
            .args(words.split(' '))
            .arg("--credentials")
            .arg(self.credentials.path())
            .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
            .env("KUBERNETES_SERVICE_PORT", self.address.port().to_string())
            // A command that used this proxy would send the server a request without TLS.
            .env("HTTPS_PROXY", format!("http://{}", self.address))
            .env_remove("NO_PROXY")
            .env_remove("no_proxy")
            .output()?;
        let [printed, errors] = [output.stdout, output.stderr].map(String::from_utf8);
        self.stop(output.status.code(), printed?, errors?)
    }

    /// As [`Self::run`], on a terminal, where the command must ask. The output is the screen.
    pub(super) fn answer(self, words: &str, answer: &str) -> Result<Outcome> {
        let (port, credentials) = (self.address.port().to_string(), self.credentials.path());
        let line = format!("pod {words} --credentials {}", credentials.display());
        let variables =
            [("KUBERNETES_SERVICE_HOST", "127.0.0.1"), ("KUBERNETES_SERVICE_PORT", &port)];
        let mut terminal = Terminal::start_with(&Vec::from_iter(line.split(' ')), &variables)?;
        terminal.question()?.context("the command did not ask")?;
        let (code, screen) = terminal.answer(answer)?;
        self.stop(Some(code), screen, String::new())
    }

    fn stop(self, code: Option<i32>, output: String, errors: String) -> Result<Outcome> {
        // A connection without a byte ends the server's thread.
        drop(TcpStream::connect(self.address)?);
        let requests = self.thread.join().ok().context("the server's thread panicked")?;
        Ok(Outcome { code, output, errors, requests })
    }
}

fn serve(
    listener: &TcpListener,
    tls: &Arc<ServerConfig>,
    mut replies: VecDeque<Reply>,
    token: PathBuf,
) -> Vec<Request> {
    let mut requests = Vec::new();
    for socket in listener.incoming().flatten() {
        if matches!(socket.peek(&mut [0]), Ok(0)) {
            break;
        }
        // The test sees a failed exchange in the command's outcome.
        drop(exchange(socket, tls, &mut replies, &token, &mut requests));
    }
    requests
}

fn exchange(
    socket: TcpStream,
    tls: &Arc<ServerConfig>,
    replies: &mut VecDeque<Reply>,
    token: &Path,
    requests: &mut Vec<Request>,
) -> Result<()> {
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(tls.clone())?, socket));
    requests.push(read_request(&mut stream)?);
    let next = token.with_extension("next");
    fs::write(&next, format!("token-{}", requests.len()))?;
    fs::rename(next, token)?;
    let reply = if replies.len() > 1 { replies.pop_front() } else { replies.front().cloned() };
    let (status, body) = reply.context("no reply")?;
    if status != HANG_UP {
        let body = body.to_string();
        let response =
            format!("HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.get_mut().write_all(response.as_bytes())?;
        stream.get_mut().flush()?;
    }
    Ok(())
}

fn read_request(stream: &mut BufReader<impl Read>) -> Result<Request> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head)? > 0, "the request is incomplete");
    }
    let header = |name: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1)
    };
    let mut body = vec![0; header("content-length").unwrap_or("0").parse()?];
    stream.read_exact(&mut body)?;
    Ok(Request {
        line: head.split(" HTTP/").next().unwrap_or_default().to_owned(),
        authorization: header("authorization").unwrap_or_default().to_owned(),
        body: serde_json::from_slice(&body).unwrap_or_default(),
    })
}
