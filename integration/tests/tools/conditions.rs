//! Each condition of a node has one severity and one fix in the commands and the console.
#![allow(clippy::unwrap_used, reason = "the helpers of tests fail as the tests do")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use anyhow::Result;
use bytes::Bytes;
use integration::harness::{Cluster, build_kelda, http};
use kafka_protocol::messages::DescribeClusterResponse;
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_client::admin::{Condition, NodeHealth, Severity};
use kelda_client::report::HEALTH_TAG;

/// What broker 2 seems to report.
static REPORT: Mutex<String> = Mutex::new(String::new());
/// No phrase in it gives the condition away.
const DETAILS: &str = "xyzzy";

fn serve(handle: impl Fn(TcpStream) -> Result<()> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().flatten().for_each(|it| drop(handle(it))));
    address
}

fn forward(
    from: &TcpStream,
    to: &TcpStream,
    edit: impl Fn(&mut Vec<u8>) + Send + 'static,
) -> Result<()> {
    let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
    std::thread::spawn(move || -> Result<()> {
        let mut size = [0; 4];
        while from.read_exact(&mut size).is_ok() {
            let mut frame = vec![0; u32::from_be_bytes(size) as usize];
            from.read_exact(&mut frame)?;
            edit(&mut frame);
            to.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat())?;
        }
        Ok(to.shutdown(std::net::Shutdown::Both)?)
    });
    Ok(())
}

/// Passes requests to a broker, and replaces its health report.
fn proxy(client: &TcpStream, broker: &str) -> Result<()> {
    let (broker, versions) = (TcpStream::connect(broker)?, Arc::new(Mutex::new(BTreeMap::new())));
    let asked = Arc::clone(&versions);
    forward(client, &broker, move |frame| {
        if frame[..2] == [0, 60] {
            asked.lock().unwrap().insert(frame[4..8].to_vec(), i16::from(frame[3]));
        }
    })?;
    forward(&broker, client, move |frame| {
        let Some(version) = versions.lock().unwrap().remove(&frame[..4]) else { return };
        let mut response =
            DescribeClusterResponse::decode(&mut Bytes::from(frame.split_off(5)), version).unwrap();
        response
            .unknown_tagged_fields
            .entry(HEALTH_TAG)
            .and_modify(|it| *it = REPORT.lock().unwrap().clone().into());
        response.encode(frame, version).unwrap();
    })
}

fn kelda(line: &str) -> String {
    let output = Command::new(build_kelda()).args(line.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Without markup, punctuation and line breaks.
fn letters(text: &str) -> String {
    let text = text.replace("&quot;", "");
    let parts = text.split('<').map(|part| part.split_once('>').map_or(part, |(_, rest)| rest));
    parts.flat_map(str::chars).filter(char::is_ascii_alphanumeric).collect()
}

#[test]
fn every_condition_has_one_severity_and_one_fix_everywhere() {
    let mut cluster = Cluster::unstarted(3, &[]);
    let (first, second) = (cluster.node(1).address(), cluster.node(2).address());
    let advertised = format!("PLAINTEXT://{}", serve(move |client| proxy(&client, &second)));
    cluster.node(2).set("advertised.listeners", &advertised);
    cluster.start_all();
    cluster.await_metadata().unwrap();
    let admin = serve(|mut client| {
        BufReader::new(&client).lines().find(|line| line.as_ref().map_or(true, String::is_empty));
        let body = REPORT.lock().unwrap();
        Ok(write!(
            client,
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?)
    });
    for condition in Condition::ALL {
        *REPORT.lock().unwrap() =
            NodeHealth::new(Some(2), vec![condition.finding(DETAILS)]).encode();
        let (state, kind, mark) = match condition.severity() {
            Severity::Warning => ("healthy", "Warning", "warn"),
            Severity::Degraded => ("degraded", "Problem", "fail"),
            _ => ("unavailable", "Problem", "fail"),
        };
        let finding = format!("{DETAILS} Fix: {}", condition.fix());
        let reported = format!("broker 2 reports: {finding}");
        let doctor = kelda(&format!("doctor -b {first}"));
        let line =
            doctor.lines().find(|line| line.contains(DETAILS)).unwrap_or_default().to_owned();
        for (output, parts) in [
            (
                kelda(&format!("cluster status -b {first}")),
                vec![state, &format!("{kind} {reported}")],
            ),
            (kelda(&format!("health --admin {admin}")), vec![&format!("{kind} {finding}")]),
            (
                http::get(cluster.pages(1), "/console").unwrap().body,
                vec![&format!("Cluster {state}"), &reported],
            ),
            (doctor, vec![&reported]),
            (line, vec![mark]),
        ] {
            for part in parts {
                assert!(
                    letters(&output).to_lowercase().contains(&letters(part).to_lowercase()),
                    "{condition:?} lacks {part:?}: {output}"
                );
            }
        }
    }
}
