//! A network device that returns each packet after a delay. It needs no `netem` in the kernel.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// Makes a TUN device that receives each IPv4 packet that it sends, after `change` and the delay.
/// Its threads end when the device is deleted.
///
/// # Errors
/// The process may not make the device.
pub fn delay_line(name: &str, delay: Duration, change: fn(&mut [u8])) -> Result<()> {
    let mut device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // `struct ifreq`: a name of 16 bytes, and the flags.
    let mut request = [0_u8; 40];
    ensure!(name.len() < 16, "the name {name} is too long for a device");
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?.to_ne_bytes());
    #[expect(unsafe_code, reason = "rustix has no TUNSETIFF")]
    // SAFETY: the kernel reads and writes at most the 40 bytes of `request`.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(status == 0, "TUNSETIFF: {}", io::Error::last_os_error());
    let (mut output, (sender, receiver)) = (device.try_clone()?, mpsc::channel());
    thread::spawn(move || -> Result<()> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let size = device.read(&mut buffer)?;
            if buffer[0] >> 4 == 4 {
                change(&mut buffer);
                sender.send((Instant::now() + delay, buffer[..size].to_vec()))?;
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
