//! SCRAM credentials of users, for `kafka-configs`.

use kafka_protocol::messages::DescribeUserScramCredentialsRequest;
use kelda_client::client::Client;
use kelda_client::error::CliError;
use kelda_sasl::Mechanism;

use super::{exception, failed};
use crate::say;
use kelda_client::admin::users::{self as requests, ITERATIONS_MIN, mechanism};

pub(super) fn is_scram(config: &str) -> bool {
    mechanism(config).is_some()
}

pub(super) fn describe_credentials(
    client: &mut Client,
    user: Option<&str>,
) -> Result<(), CliError> {
    if !client.serves::<DescribeUserScramCredentialsRequest>() {
        return Ok(());
    }
    for user in requests::describe(client, user).map_err(exception)? {
        let credentials = user.credentials.iter();
        let credentials: Vec<_> = credentials
            .map(|(mechanism, count)| format!("{mechanism}=iterations={count}"))
            .collect();
        let (name, credentials) = (user.name, credentials.join(", "));
        say!("SCRAM credential configs for user-principal '{name}' are {credentials}");
    }
    Ok(())
}

/// The mechanisms, iterations and passwords of `SCRAM-SHA-256=[iterations=N,password=P]` configs.
pub(super) fn credentials(
    added: &[(String, String)],
) -> Result<Vec<(Mechanism, i32, &str)>, CliError> {
    let added = added.iter().filter_map(|(name, value)| Some((mechanism(name)?, value.as_str())));
    let parsed = added.map(|(mechanism, value)| {
        let (iterations, password) = parse(value).ok_or_else(|| {
            failed(format!(
                "Invalid credential property {mechanism}: expected [iterations=N,password=PASSWORD]"
            ))
        })?;
        if iterations < ITERATIONS_MIN {
            return Err(failed(format!(
                "Iterations {iterations} is less than the minimum {ITERATIONS_MIN} required for {mechanism}"
            )));
        }
        Ok((mechanism, iterations, password))
    });
    parsed.collect()
}

fn parse(value: &str) -> Option<(i32, &str)> {
    let (iterations, rest) = match value.strip_prefix("iterations=") {
        Some(rest) => rest.split_once(',')?,
        None => ("-1", value),
    };
    let iterations = if iterations == "-1" { ITERATIONS_MIN } else { iterations.parse().ok()? };
    Some((iterations, rest.strip_prefix("password=")?))
}

pub(super) fn alter_credentials(
    client: &mut Client,
    user: &str,
    set: &[(Mechanism, i32, &str)],
    deleted: &[String],
) -> Result<(), CliError> {
    let deleted: Vec<_> = deleted.iter().filter_map(|name| mechanism(name)).collect();
    requests::alter(client, user, set, &deleted).map(crate::user::warn).map_err(exception)
}
