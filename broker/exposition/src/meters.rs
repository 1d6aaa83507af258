//! Rates of counters as Kafka's meters have them: means that forget with time.
//!
//! Scrapes move them on, so that what nobody asks for costs nothing. Between two scrapes a rate is taken for even.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// What each rate is called, and the minutes of which it is the mean.
pub const RATES: [(&str, f64); 3] =
    [("OneMinuteRate", 1.0), ("FiveMinuteRate", 5.0), ("FifteenMinuteRate", 15.0)];
/// As Kafka's first rate is that of five seconds.
const FIRST_MIN: Duration = Duration::from_secs(5);

/// The rates of all counters of the last scrape.
#[derive(Debug)]
pub struct Meters {
    started: Instant,
    scraped: Instant,
    series: HashMap<String, Meter>,
}

#[derive(Clone, Copy, Debug)]
struct Meter {
    count: f64,
    rates: [f64; RATES.len()],
}

/// One scrape: counters that are not in it are forgotten.
#[derive(Debug)]
pub struct Round<'a> {
    meters: &'a mut Meters,
    now: Instant,
    series: HashMap<String, Meter>,
}

impl Meters {
    /// All counters are 0.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { started: now, scraped: now, series: HashMap::new() }
    }

    /// Begins a scrape.
    pub fn round(&mut self, now: Instant) -> Round<'_> {
        Round { meters: self, now, series: HashMap::new() }
    }
}

impl Round<'_> {
    /// The mean rate since the start, and [`RATES`], of a counter.
    pub fn rates(&mut self, series: &str, count: f64) -> (f64, [f64; RATES.len()]) {
        let passed = self.now.duration_since(self.meters.scraped);
        let meter = match self.meters.series.get(series) {
            Some(before) if passed.is_zero() => *before,
            Some(before) => {
                let rate = (count - before.count) / passed.as_secs_f64();
                let mut rates = before.rates;
                for (mean, (_, minutes)) in rates.iter_mut().zip(RATES) {
                    *mean +=
                        (rate - *mean) * (1.0 - (-passed.as_secs_f64() / minutes / 60.0).exp());
                }
                Meter { count, rates }
            }
            // It began after the last scrape.
            None => {
                let rate = count / passed.max(FIRST_MIN).as_secs_f64();
                Meter { count, rates: [rate; RATES.len()] }
            }
        };
        self.series.insert(series.to_owned(), meter);
        let age = self.now.duration_since(self.meters.started).max(FIRST_MIN);
        (count / age.as_secs_f64(), meter.rates)
    }

    /// Ends the scrape.
    pub fn end(self) {
        self.meters.series = self.series;
        self.meters.scraped = self.now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_counter_each_at_its_pace() {
        let start = Instant::now();
        let mut meters = Meters::new(start);
        let mut at = |seconds, count| {
            let mut round = meters.round(start + Duration::from_secs(seconds));
            let rates = round.rates("a", count);
            round.end();
            rates
        };
        assert_eq!(at(10, 100.0), (10.0, [10.0; 3]));
        // Nothing for a minute.
        let (mean, [one, five, fifteen]) = at(70, 100.0);
        assert!((mean - 100.0 / 70.0).abs() < 1e-9);
        assert!((one - 10.0 / std::f64::consts::E).abs() < 1e-9);
        assert!(one < five && five < fifteen && fifteen < 10.0);
        // The same moment again.
        assert_eq!(at(70, 100.0).1, [one, five, fifteen]);
    }

    #[test]
    fn what_a_scrape_does_not_have_is_forgotten() {
        let start = Instant::now();
        let mut meters = Meters::new(start);
        let mut round = meters.round(start + Duration::from_secs(1));
        round.rates("a", 5.0);
        round.end();
        meters.round(start + Duration::from_secs(2)).end();
        assert!(meters.series.is_empty());
    }
}
