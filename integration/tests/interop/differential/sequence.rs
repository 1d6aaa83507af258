//! One seeded sequence: sends each request to both brokers and compares the responses.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use integration::harness::wait_for;
use serde_json::{Value, json};

use super::codec::Format;
use super::compare::{Difference, compare};
use super::endpoint::{CLOSED, Endpoint, Route};
use super::normalise::{NAME_PREFIX, align_fetch, visit};
use super::runner::Run;
use super::topics::Topic;
use super::transactions::Producer;

/// How long a response or a barrier may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// The connection that [`Sequence::call`] uses.
pub(super) const MAIN: &str = "main";

/// Ends a sequence after a reported difference that may have left the brokers in different states.
#[derive(Debug)]
pub(super) struct Diverged;

impl std::fmt::Display for Diverged {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("the brokers have diverged")
    }
}

/// A request whose responses have not been read.
pub(super) struct Pending {
    route: Route,
    request: Value,
    number: usize,
    correlation_ids: [Option<i32>; 2],
}

pub(super) struct Sequence {
    pub(super) rng: fastrand::Rng,
    /// The topics that exist. Never empty between operations.
    pub(super) topics: Vec<Topic>,
    /// The producers that have a producer id.
    pub(super) producers: Vec<Producer>,
    run: Arc<Run>,
    seed: u64,
    prefix: String,
    kafka: Endpoint,
    kelda: Endpoint,
    requests: usize,
}

impl Sequence {
    pub(super) fn new(run: &Arc<Run>, seed: u64) -> Self {
        let prefix = format!("{NAME_PREFIX}{}{seed}-", run.tag);
        Self {
            rng: fastrand::Rng::with_seed(seed),
            topics: Vec::new(),
            producers: Vec::new(),
            run: run.clone(),
            seed,
            kafka: Endpoint::new(run.kafka, &prefix),
            kelda: Endpoint::new(run.kelda, &prefix),
            prefix,
            requests: 0,
        }
    }

    /// A name in this sequence's name space.
    pub(super) fn name(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.prefix)
    }

    pub(super) fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(..choices.len())].clone()
    }

    /// Returns `usual`, or one time in twenty one of `unusual`.
    pub(super) fn mostly<T: Clone>(&mut self, usual: T, unusual: &[T]) -> T {
        if self.chance(5) { self.pick(unusual) } else { usual }
    }

    /// A version that Kafka supports, with a bias towards the newest.
    pub(super) fn version(&mut self, api: &str) -> i16 {
        let versions = self.run.apis[api].versions.clone();
        if self.chance(30) { *versions.end() } else { self.rng.i16(versions) }
    }

    /// Sends a request to both brokers, compares the responses and returns Kafka's.
    pub(super) fn call(&mut self, api: &str, version: i16, request: Value) -> Result<Value> {
        let pending = self.send(MAIN, api, version, request)?;
        self.receive(pending)
    }

    /// [`Self::call`] that compares only what `reduce` leaves of each response.
    pub(super) fn call_reduced(
        &mut self,
        api: &str,
        version: i16,
        request: Value,
        reduce: impl Fn(&mut Value),
    ) -> Result<Value> {
        let pending = self.send(MAIN, api, version, request)?;
        self.receive_adjusted(pending, |kafka, kelda| {
            reduce(kafka);
            reduce(kelda);
        })
    }

    /// [`Self::call`] in a random version.
    pub(super) fn call_any(&mut self, api: &str, request: Value) -> Result<Value> {
        let version = self.version(api);
        self.call(api, version, request)
    }

    /// Sends a request on the connection with this client id, which is opened if necessary.
    pub(super) fn send(
        &mut self,
        connection: &str,
        api: &str,
        version: i16,
        request: Value,
    ) -> Result<Pending> {
        let route = self.route(connection, api, version)?;
        self.requests += 1;
        self.trace(format_args!("#{} {connection} > {api} v{version} {request}", self.requests));
        let correlation_ids = [
            self.kafka.send(&route, &request).context("Kafka")?,
            self.kelda.send(&route, &request).context("Kelda")?,
        ];
        Ok(Pending { route, request, number: self.requests, correlation_ids })
    }

    /// Reads and compares the responses, and returns Kafka's.
    pub(super) fn receive(&mut self, pending: Pending) -> Result<Value> {
        self.receive_adjusted(pending, |_, _| {})
    }

    /// [`Self::receive`] that first passes Kafka's and Kelda's response to `adjust`.
    pub(super) fn receive_adjusted(
        &mut self,
        pending: Pending,
        adjust: impl FnOnce(&mut Value, &mut Value),
    ) -> Result<Value> {
        let [kafka, kelda] = pending.correlation_ids;
        let mut kafka = self.kafka.receive(&pending.route, kafka).context("Kafka")?;
        let mut kelda = self.kelda.receive(&pending.route, kelda).context("Kelda")?;
        if pending.route.name == "Fetch" {
            align_fetch(&pending.request, &mut kafka, &mut kelda);
        }
        adjust(&mut kafka, &mut kelda);
        self.check(&pending, kafka, &kelda)
    }

    pub(super) fn disconnect(&mut self, connection: &str) {
        self.kafka.disconnect(connection);
        self.kelda.disconnect(connection);
    }

    /// A barrier: repeats a request on each broker until its response satisfies `condition`.
    /// Returns Kafka's last response. Nothing is compared.
    pub(super) fn until(
        &mut self,
        api: &str,
        version: i16,
        request: Value,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let route = self.route(MAIN, api, version)?;
        self.trace(format_args!("   barrier {api} {request}"));
        let response = poll(&mut self.kafka, &route, &request, &condition).context("Kafka")?;
        poll(&mut self.kelda, &route, &request, &condition).context("Kelda")?;
        Ok(response)
    }

    /// [`Self::call`], but retries on each broker for as long as it returns the error `retriable`.
    pub(super) fn call_retrying(
        &mut self,
        api: &str,
        version: i16,
        request: Value,
        retriable: i16,
    ) -> Result<Value> {
        let Pending { route, request, number, correlation_ids } =
            self.send(MAIN, api, version, request)?;
        let is_final = |response: &Value| response["ErrorCode"] != retriable;
        let finish = |endpoint: &mut Endpoint, id| match endpoint.receive(&route, id)? {
            response if is_final(&response) => Ok(response),
            _ => poll(endpoint, &route, &request, &is_final),
        };
        let kafka = finish(&mut self.kafka, correlation_ids[0]).context("Kafka")?;
        let kelda = finish(&mut self.kelda, correlation_ids[1]).context("Kelda")?;
        self.check(&Pending { route, request, number, correlation_ids }, kafka, &kelda)
    }

    /// Sends a request to Kelda alone and ignores the response.
    pub(super) fn prime_kelda(
        &mut self,
        connection: &str,
        api: &str,
        request: &Value,
    ) -> Result<()> {
        let route = self.route(connection, api, *self.run.apis[api].versions.end())?;
        self.kelda.call(&route, request).map(|_| self.kelda.disconnect(connection))
    }

    /// Checks that both brokers close a connection, or neither. Kelda handles Produce requests
    /// concurrently, so it may respond to later requests before a failure closes the connection.
    pub(super) fn compare_closure(&mut self, connection: &str) -> Result<()> {
        let (route, request) = (self.route(connection, "Metadata", 1)?, json!({}));
        if self.kafka.call(&route, &request)? == CLOSED {
            return poll(&mut self.kelda, &route, &request, &|it| it == CLOSED).map(drop);
        }
        ensure!(self.kelda.call(&route, &request)? != CLOSED, "only Kelda closed {connection}");
        Ok(())
    }

    /// Repeats a read until the brokers agree. Reports the difference if they never do.
    pub(super) fn converge(&mut self, api: &str, version: i16, request: Value) -> Result<Value> {
        let route = self.route(MAIN, api, version)?;
        let agreed = wait_for(TIMEOUT / 3, || {
            let kafka = self.kafka.call(&route, &request).ok()?;
            let kelda = self.kelda.call(&route, &request).ok()?;
            self.unexplained(api, &kafka, &kelda).is_empty().then_some((kafka, kelda))
        });
        let Some((kafka, kelda)) = agreed else {
            self.call(api, version, request)?;
            bail!("{api} responses did not converge");
        };
        self.requests += 1;
        self.trace(format_args!("#{} converge > {api} v{version} {request}", self.requests));
        let pending = Pending { route, request, number: self.requests, correlation_ids: [None; 2] };
        self.check(&pending, kafka, &kelda)
    }

    /// A barrier: waits until Kafka's broker has applied every committed metadata change. Kelda
    /// needs none, because it applies a change before it responds.
    ///
    /// Kafka publishes a change to its metadata cache first, and then to its logs, quotas and
    /// coordinators. One marker may be published together with the change; a second marker that is
    /// written after the first became visible cannot be.
    pub(super) fn sync_metadata(&mut self) -> Result<()> {
        let alter = self.route(MAIN, "AlterClientQuotas", 0)?;
        let describe = self.route(MAIN, "DescribeClientQuotas", 0)?;
        let name = self.name("barrier");
        let filter = json!({"Components": [{"EntityType": "client-id", "Match": name}]});
        for remove in [false, true] {
            let marker = json!({"Entries": [{
                "Entity": [{"EntityType": "client-id", "EntityName": name}],
                "Ops": [{"Key": "producer_byte_rate", "Value": 1e9, "Remove": remove}],
            }]});
            self.kafka.call(&alter, &marker)?;
            poll(&mut self.kafka, &describe, &filter, &|it| it["Entries"][0].is_null() == remove)?;
        }
        Ok(())
    }

    /// Records a failure of this sequence.
    pub(super) fn fail(&self, kind: String, example: &str) {
        eprintln!("seed {}: {kind}", self.seed);
        let example = example.replace(&self.prefix, "");
        self.run.report().failures.entry(kind).or_default().entry(self.seed).or_insert(example);
    }

    fn route(&self, connection: &str, api: &str, version: i16) -> Result<Route> {
        let (name, api) = self.run.apis.get_key_value(api).context("unknown API")?;
        let format = Format { version, flexible: api.flexible.contains(&version) };
        Ok(Route { connection: connection.to_owned(), name, api, format })
    }

    fn check(&self, pending: &Pending, mut kafka: Value, kelda: &Value) -> Result<Value> {
        let Pending { route: Route { name: api, format, .. }, request, number, .. } = pending;
        self.trace(format_args!("#{number} < {kafka}"));
        self.count(&pending.route, &mut kafka);
        let differences = self.unexplained(api, &kafka, kelda);
        if differences.is_empty() {
            return Ok(kafka);
        }
        self.trace(format_args!("#{number} DIFFERENT on Kelda < {kelda}"));
        let request = format!("#{number} v{} {:.900}", format.version, request.to_string());
        for it in differences {
            let example =
                format!("{request}\n  Kafka {:.400}\n  Kelda {:.400}", it.kafka, it.kelda);
            self.fail(it.kind(), &example);
        }
        let is_read = ["Describe", "List", "Find", "OffsetF"].iter().any(|verb| api.contains(verb))
            || matches!(*api, "Fetch" | "Metadata");
        ensure!(is_read, Diverged);
        Ok(kafka)
    }

    fn count(&self, route: &Route, response: &mut Value) {
        let mut codes = Vec::new();
        visit("", response, &mut |field, value| {
            codes.extend(value.as_i64().filter(|_| field.ends_with("ErrorCode")));
        });
        let mut report = self.run.report();
        let coverage = report.coverage.entry(route.name).or_default();
        coverage.requests += 1;
        coverage.versions.insert(route.format.version);
        coverage.error_codes.extend(codes);
    }

    fn unexplained(&self, api: &str, kafka: &Value, kelda: &Value) -> Vec<Difference> {
        let mut found = Vec::new();
        compare(api, kafka, kelda, &mut found);
        found.retain(|it| {
            let mut rows = self.run.intended.iter();
            let row = rows.find(|row| row.matches(&it.path, &it.kafka, &it.kelda));
            row.map(|row| *self.run.report().intended.entry(row.path.clone()).or_default() += 1)
                .is_none()
        });
        found
    }

    fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.run.is_traced {
            println!("{}", line.to_string().replace(&self.prefix, "").replace('"', ""));
        }
    }
}

fn poll(
    endpoint: &mut Endpoint,
    route: &Route,
    request: &Value,
    condition: &dyn Fn(&Value) -> bool,
) -> Result<Value> {
    let mut last = Value::Null;
    let outcome = wait_for(TIMEOUT, || match endpoint.call(route, request) {
        Ok(response) if !condition(&response) => {
            last = response;
            None
        }
        outcome => Some(outcome),
    });
    outcome
        .with_context(|| format!("{} barrier timed out at {:.900}", route.name, last.to_string()))?
}
