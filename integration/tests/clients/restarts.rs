//! A sample of `make client-restarts`, with the clients that tolerate the fewest error codes.

use std::time::Duration;

use anyhow::Result;
use integration::chaos::client_restarts::Plan;
use integration::compat::load_clients;

#[test]
fn strict_clients_survive_a_rolling_restart_and_elections() -> Result<()> {
    let clients = load_clients(&["java-3.7", "java-2.8", "aiokafka"])?;
    let pause = Duration::from_millis(50);
    Plan { clients, restarts: 1, elections: 12, offsets: 50_000, pause }.run_sample()
}
