//! Tries the addresses of a name in a staggered race, so that no address holds up the others.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// How long an attempt runs before the next one starts beside it, as in RFC 8305.
const STAGGER: Duration = Duration::from_millis(250);
/// While one address is silent, an address that failed is tried again after this time.
const RETRY: Duration = Duration::from_millis(500);
const ADDRESSES_MAX: usize = 64;

struct Entrant<F, E> {
    address: SocketAddr,
    running: Option<Pin<Box<F>>>,
    failure: Option<(Instant, E)>,
}

/// Returns the first attempt that succeeds, or each address's failure once all have failed.
/// `addresses` is called again during the race, and new addresses join it.
pub(super) async fn race<T, E, F: Future<Output = Result<T, E>>>(
    addresses: impl Fn() -> Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, Vec<(SocketAddr, E)>> {
    let mut entrants: Vec<Entrant<F, E>> = Vec::new();
    loop {
        for address in addresses() {
            if entrants.len() < ADDRESSES_MAX && entrants.iter().all(|it| it.address != address) {
                entrants.push(Entrant { address, running: None, failure: None });
            }
        }
        if entrants.iter().all(|it| it.failure.is_some()) {
            let failures = entrants.into_iter().filter_map(|it| Some((it.address, it.failure?.1)));
            return Err(failures.collect());
        }
        let failed_at = |it: &Entrant<F, E>| it.failure.as_ref().map(|(at, _)| *at);
        let idle = entrants.iter_mut().filter(|it| it.running.is_none());
        let due = idle.filter(|it| failed_at(it).is_none_or(|at| at.elapsed() >= RETRY));
        if let Some(next) = due.min_by_key(|it| failed_at(it)) {
            next.running = Some(Box::pin(attempt(next.address)));
        }
        if let Ok(Some(winner)) = timeout(STAGGER, next_result(&mut entrants)).await {
            return Ok(winner);
        }
    }
}

/// Waits until an attempt ends. Returns `None` after recording a failure.
async fn next_result<T, E, F: Future<Output = Result<T, E>>>(
    entrants: &mut [Entrant<F, E>],
) -> Option<T> {
    poll_fn(|context| {
        for entrant in &mut *entrants {
            let polled = entrant.running.as_mut().map(|it| it.as_mut().poll(context));
            if let Some(Poll::Ready(result)) = polled {
                entrant.running = None;
                let failed = |error| entrant.failure = Some((Instant::now(), error));
                return Poll::Ready(result.map_err(failed).ok());
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SILENT: u16 = 1;
    const REFUSES: u16 = 2;
    const ACCEPTS: u16 = 3;
    const ACCEPTS_AFTER_A_SECOND: u16 = 4;

    /// Races the ports that are listed at each millisecond. Returns the winner, or the ports that
    /// failed, and the milliseconds taken.
    async fn run(listed: impl Fn(u128) -> Vec<u16>) -> (Result<u16, Vec<u16>>, u128) {
        let begin = Instant::now();
        let now = || begin.elapsed().as_millis();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let attempt = |address: SocketAddr| async move {
            match address.port() {
                SILENT => sleep(Duration::from_secs(4)).await,
                ACCEPTS => return Ok(ACCEPTS),
                port @ ACCEPTS_AFTER_A_SECOND if now() >= 1_000 => return Ok(port),
                _ => {}
            }
            Err(())
        };
        let result = race(|| listed(now()).into_iter().map(at).collect(), attempt).await;
        (result.map_err(|all| all.iter().map(|(at, ())| at.port()).collect()), now())
    }

    #[tokio::test(start_paused = true)]
    async fn a_bad_address_costs_at_most_the_stagger() {
        assert_eq!(run(|_| vec![REFUSES, ACCEPTS]).await, (Ok(ACCEPTS), 0));
        assert_eq!(run(|_| vec![SILENT, REFUSES, ACCEPTS]).await, (Ok(ACCEPTS), 250));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_hides_neither_a_new_answer_nor_a_node_that_starts() {
        let moves = |now| vec![if now < 600 { SILENT } else { ACCEPTS }];
        assert_eq!(run(moves).await, (Ok(ACCEPTS), 750));
        let (result, took) = run(|_| vec![ACCEPTS_AFTER_A_SECOND, SILENT]).await;
        assert_eq!((result, took), (Ok(ACCEPTS_AFTER_A_SECOND), 1_000));
    }

    #[tokio::test(start_paused = true)]
    async fn the_race_ends_when_every_address_has_failed_once() {
        assert_eq!(run(|_| vec![REFUSES, SILENT]).await, (Err(vec![REFUSES, SILENT]), 4_000));
        assert_eq!(run(|_| Vec::new()).await, (Err(Vec::new()), 0));
    }
}
