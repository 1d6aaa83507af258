//! A link with a delay, for real TCP connections. It needs no `netem` in the kernel.
//!
//! A TUN device returns each packet with its addresses swapped, which keeps its checksums valid.
//! A connection to `FAR` thus reaches the same port of `NEAR`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::run;

pub(super) const NEAR: &str = "10.99.0.1";
pub(super) const FAR: &str = "10.99.0.2";
const ONE_WAY: Duration = Duration::from_millis(40);

/// Sets up loopback and the link in a new network namespace.
pub(super) fn start() -> Result<()> {
    let is_new = fs::read_to_string("/proc/net/route")?.lines().count() <= 1;
    ensure!(is_new, "this benchmark needs its own network namespace: run it with `unshare --net`");
    let mut device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // `struct ifreq`: a name of 16 bytes, and the flags.
    let mut request = [0_u8; 40];
    request[..3].copy_from_slice(b"far");
    request[16..18].copy_from_slice(&i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?.to_ne_bytes());
    #[expect(unsafe_code, reason = "rustix has no TUNSETIFF")]
    // SAFETY: the kernel reads and writes at most the 40 bytes of `request`.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(status == 0, "TUNSETIFF: {}", io::Error::last_os_error());
    let script = format!(
        "ip link set lo up && ip address add {NEAR}/24 dev far && ip link set far mtu 65000 qlen 10000 up"
    );
    run(Command::new("sh").args(["-c", &script]), super::LIMIT)?;
    let (mut output, (sender, receiver)) = (device.try_clone()?, mpsc::channel());
    thread::spawn(move || -> Result<()> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let size = device.read(&mut buffer)?;
            if buffer[0] >> 4 == 4 {
                buffer[12..20].rotate_left(4);
                sender.send((Instant::now() + ONE_WAY, buffer[..size].to_vec()))?;
            }
        }
    });
    thread::spawn(move || {
        receiver.iter().try_for_each(|(due, packet): (Instant, Vec<u8>)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            output.write_all(&packet)
        })
    });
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
