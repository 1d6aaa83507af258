//! A link with a delay, for real TCP connections.
//!
//! A TUN device returns each packet with its addresses swapped, which keeps its checksums valid.
//! A connection to `FAR` thus reaches the same port of `NEAR`.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::{delay_line, run};

pub(super) const NEAR: &str = "10.99.0.1";
pub(super) const FAR: &str = "10.99.0.2";
const ONE_WAY: Duration = Duration::from_millis(40);

/// Sets up loopback and the link in a new network namespace.
pub(super) fn start() -> Result<()> {
    let is_new = fs::read_to_string("/proc/net/route")?.lines().count() <= 1;
    ensure!(is_new, "this benchmark needs its own network namespace: run it with `unshare --net`");
    delay_line("far", ONE_WAY, |packet| packet[12..20].rotate_left(4))?;
    let script = format!(
        "ip link set lo up && ip address add {NEAR}/24 dev far && ip link set far mtu 65000 qlen 10000 up"
    );
    run(Command::new("sh").args(["-c", &script]), super::LIMIT)?;
    Ok(())
}

/// The bytes per second that plain connections carry together, after their slow start.
pub(super) fn tcp_rate(connections: i32) -> Result<f64> {
    const WINDOW: Duration = Duration::from_secs(3);
    let (listener, count) = (TcpListener::bind((NEAR, 0))?, &AtomicU64::new(0));
    thread::scope(|scope| {
        let mut streams = Vec::new();
        for _ in 0..connections {
            let mut reader = TcpStream::connect((FAR, listener.local_addr()?.port()))?;
            let mut writer = listener.accept()?.0;
            streams.push(writer.try_clone()?);
            scope.spawn(move || {
                let block = vec![0; 1 << 20];
                while writer.write_all(&block).is_ok() {}
            });
            scope.spawn(move || {
                let mut buffer = vec![0; 1 << 20];
                while let Ok(size @ 1..) = reader.read(&mut buffer) {
                    count.fetch_add(size as u64, Relaxed);
                }
            });
        }
        thread::sleep(WINDOW);
        count.store(0, Relaxed);
        thread::sleep(WINDOW);
        let bytes = count.load(Relaxed);
        streams.iter().try_for_each(|it| it.shutdown(std::net::Shutdown::Both))?;
        Ok(bytes as f64 / WINDOW.as_secs_f64())
    })
}
