//! What the machine itself can do, in the same run.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{Options, bare};

/// Ticks of all CPUs since the machine started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    busy: f64,
    stolen: f64,
}

impl Ticks {
    pub(crate) fn now() -> Self {
        let text = read("/proc/stat");
        let line = text.lines().next().unwrap_or_default();
        let ticks: Vec<f64> =
            line.split_whitespace().skip(1).filter_map(|field| field.parse().ok()).collect();
        let at = |index: usize| ticks.get(index).copied().unwrap_or_default();
        // user, nice, system, idle, iowait, irq, softirq, steal
        Self { busy: at(0) + at(1) + at(2) + at(5) + at(6), stolen: at(7) }
    }

    /// Since then, the share of the time asked for that was stolen.
    pub(crate) fn stolen_share(self) -> f64 {
        let now = Self::now();
        let (busy, stolen) = (now.busy - self.busy, now.stolen - self.stolen);
        stolen / (busy + stolen).max(1.0)
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The name and the value of each limit.
pub(crate) fn measure(options: &Options) -> anyhow::Result<Vec<(&'static str, f64)>> {
    let directory = &options.scratch;
    let (sync_p50, sync_p99) = syncs(directory)?;
    let (stall_p999, stall_max) = standstills(directory)?;
    let mut limits = vec![
        ("disk", disk(directory)?),
        ("sync-p50", sync_p50),
        ("sync-p99", sync_p99),
        ("stall-p999", stall_p999),
        ("stall-max", stall_max),
    ];
    if options.has_bare {
        let (round_trips, round_trip_p999) = round_trips()?;
        let path = directory.join("limit");
        std::fs::write(&path, vec![0x5a; 1 << 20])?;
        limits.extend([
            ("loopback", stream()?),
            ("round-trips", round_trips),
            ("round-trip-p999", round_trip_p999),
            ("bare-answers", bare::measure(500, None)?.answers_per_cpu_s),
            ("bare-64k", bare::measure(64 << 10, Some(&path))?.mb_per_cpu_s),
            ("bare-1m", bare::measure(1 << 20, Some(&path))?.mb_per_cpu_s),
        ]);
        std::fs::remove_file(path)?;
    }
    Ok(limits)
}

/// Both ends of a loopback connection.
pub(crate) fn pair() -> anyhow::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let one = TcpStream::connect(listener.local_addr()?)?;
    let (other, _) = listener.accept()?;
    one.set_nodelay(true)?;
    other.set_nodelay(true)?;
    Ok((one, other))
}

fn stream() -> anyhow::Result<f64> {
    let (mut one, mut other) = pair()?;
    let writer = std::thread::spawn(move || {
        let chunk = vec![0; 64 << 10];
        while one.write_all(&chunk).is_ok() {}
    });
    let mut buffer = vec![0; 1 << 20];
    let (start, mut bytes) = (Instant::now(), 0.0);
    while start.elapsed() < Duration::from_secs(1) {
        bytes += f64::from(u32::try_from(other.read(&mut buffer)?)?);
    }
    let rate = bytes / 1e6 / start.elapsed().as_secs_f64();
    drop(other);
    let _ = writer.join();
    Ok(rate)
}

fn round_trips() -> anyhow::Result<(f64, f64)> {
    let (mut one, mut other) = pair()?;
    let echo = std::thread::spawn(move || {
        let mut buffer = [0; 64];
        while other.read_exact(&mut buffer).is_ok() && other.write_all(&buffer).is_ok() {}
    });
    let (start, mut times) = (Instant::now(), Vec::new());
    let mut buffer = [0; 64];
    while start.elapsed() < Duration::from_secs(1) {
        let sent = Instant::now();
        one.write_all(&buffer)?;
        one.read_exact(&mut buffer)?;
        times.push(sent.elapsed());
    }
    let rate = f64::from(u32::try_from(times.len())?) / start.elapsed().as_secs_f64();
    drop(one);
    let _ = echo.join();
    Ok((rate, quantile_ms(times, 999)))
}

fn disk(directory: &Path) -> anyhow::Result<f64> {
    let path = directory.join("limit");
    let mut file = File::create(&path)?;
    let chunk = vec![0x5a; 1 << 20];
    let start = Instant::now();
    for _ in 0..1024 {
        file.write_all(&chunk)?;
    }
    file.sync_data()?;
    let seconds = start.elapsed().as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(1024.0 * 1.048_576 / seconds)
}

fn syncs(directory: &Path) -> anyhow::Result<(f64, f64)> {
    let path = directory.join("limit");
    let mut file = File::create(&path)?;
    let chunk = vec![0x5a; 4096];
    let mut times = Vec::new();
    for _ in 0..500 {
        let start = Instant::now();
        file.write_all(&chunk)?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    std::fs::remove_file(path)?;
    Ok((quantile_ms(times.clone(), 500), quantile_ms(times, 990)))
}

/// Reads the clock for some seconds while another thread writes as fast as the disk takes it.
fn standstills(directory: &Path) -> anyhow::Result<(f64, f64)> {
    let path = directory.join("limit");
    let stop = AtomicBool::new(false);
    let write = || -> std::io::Result<()> {
        let chunk = vec![0x5a; 1 << 20];
        while !stop.load(Ordering::Relaxed) {
            let mut file = File::create(&path)?;
            for _ in 0..512 {
                file.write_all(&chunk)?;
            }
            file.sync_data()?;
        }
        Ok(())
    };
    let mut gaps = Vec::new();
    let start = Instant::now();
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let mut last = start;
        while last - start < Duration::from_secs(5) {
            let now = Instant::now();
            if now - last > Duration::from_millis(1) {
                gaps.push((now - last).as_secs_f64() * 1e3);
            }
            last = now;
        }
        stop.store(true, Ordering::Relaxed);
        writer.join()
    });
    let all_ms = start.elapsed().as_secs_f64() * 1e3;
    written.map_err(|_| anyhow::anyhow!("the writer panicked"))??;
    std::fs::remove_file(&path)?;
    let longest = gaps.iter().copied().fold(0.0, f64::max);
    Ok((left_at(&gaps, all_ms, 0.001), longest))
}

/// The time that is left of a gap at a random moment: `share` of all moments have more.
fn left_at(gaps: &[f64], all: f64, share: f64) -> f64 {
    let beyond = |left: f64| gaps.iter().map(|gap| (gap - left).max(0.0)).sum::<f64>() / all;
    let (mut low, mut high) = (0.0, gaps.iter().copied().fold(0.0, f64::max));
    if beyond(0.0) <= share {
        return 0.0;
    }
    for _ in 0..50 {
        let middle = f64::midpoint(low, high);
        if beyond(middle) > share { low = middle } else { high = middle }
    }
    high
}

/// A quantile in thousandths.
pub(crate) fn quantile_ms(mut times: Vec<Duration>, thousandths: usize) -> f64 {
    times.sort_unstable();
    let at = (times.len() * thousandths / 1000).min(times.len().saturating_sub(1));
    times.get(at).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_moment_meets_a_long_gap_more_often() {
        // A second with one gap of 11 ms: 1 % of moments have more than 1 ms of it before them, 0.1 % more than 10.
        let gaps = [11.0];
        assert!((left_at(&gaps, 1000.0, 0.01) - 1.0).abs() < 1e-6);
        assert!((left_at(&gaps, 1000.0, 0.001) - 10.0).abs() < 1e-6);
        assert_eq!(left_at(&gaps, 100_000.0, 0.001), 0.0);
        assert_eq!(left_at(&[], 1000.0, 0.001), 0.0);
    }
}
