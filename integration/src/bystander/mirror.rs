//! A mirror as a party. The bystander's broker copies from another broker.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::rig::{MARK, PARTY_TOPIC, add_listener, connect_link, free_address};
use super::{Cell, Needs, Party, cell};
use crate::harness::{Broker, Kind, build_kelda, run};
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::create_named;

const LIMIT: Duration = Duration::from_secs(120);
const PARTITIONS: i32 = 8;

const fn mirror(name: &'static str, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { needs: Needs::Kelda(&[]), ..cell(name, 1, act) }
}

pub(super) const CELLS: &[Cell] = &[
    mirror("mirror/slow", |party| copy(party, Some(500_000), 1_000_000, 1000)),
    mirror("mirror/vanished", |party| copy(party, Some(0), 1_000_000, 1000)),
    Cell { is_busy: true, ..mirror("mirror/huge", |party| copy(party, None, 10_000_000, 100)) },
];

/// Writes a batch to the source after each pause. With a rate, the mirror reads through a relay.
fn copy(party: &Party<'_>, rate: Option<usize>, batch_bytes: usize, pause_ms: u64) -> Result<()> {
    let mut source =
        Broker::configured(Kind::Kelda, &[("kelda.cluster.id", "YnlzdGFuZGVyLXNvdXJjZQ")]);
    let mut address = source.address();
    if let Some(rate) = rate {
        let (relay, inner) = (TcpListener::bind("127.0.0.1:0")?, free_address());
        address = relay.local_addr()?.to_string();
        add_listener(&source, "INNER", "PLAINTEXT", [&inner, &address]);
        thread::spawn(move || {
            relay.incoming().flatten().for_each(|it| drop(connect_link(it, &inner, rate)));
        });
    }
    source.start_again();
    let mut client = source.connect();
    create_named(&mut client, PARTY_TOPIC, PARTITIONS, &[("max.message.bytes", "30000000")]);
    fs::write(party.rig.files().join("old.properties"), format!("bootstrap.servers={address}"))?;
    let kelda = |line: &str| {
        let mut command = Command::new(build_kelda());
        run(command.args(line.split(' ')).args(["-b", &party.rig.address]), LIMIT)
    };
    kelda("mirror create old")?;
    let value = MARK.repeat(batch_bytes / MARK.len());
    let (batch, mut count) = (Batch::of(vec![Record::value(&value).at(now_ms())]).bytes(), 0);
    party.repeat(Duration::from_millis(pause_ms), || {
        count += 1;
        client.try_produce(9, PARTY_TOPIC, count % PARTITIONS, -1, batch.clone())
    })?;
    if rate != Some(0) {
        let status = kelda("mirror status old --wait")?;
        ensure!(status.contains(&format!("{PARTITIONS} copying")), "{status}");
    }
    Ok(())
}
