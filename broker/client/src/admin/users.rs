//! DescribeUserScramCredentials and AlterUserScramCredentials.

use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use kelda_sasl::{Mechanism, random_salt, salted_password};
use protocol_compat::ErrorCode;

use crate::client::{Client, text};
use crate::refusal::{Refusal, check};

/// The SCRAM mechanisms with their wire codes.
pub const MECHANISMS: [(Mechanism, i8); 2] =
    [(Mechanism::ScramSha256, 1), (Mechanism::ScramSha512, 2)];
/// The fewest iterations that brokers accept, and the default.
pub const ITERATIONS_MIN: i32 = 4096;
/// The most iterations that brokers accept.
pub const ITERATIONS_MAX: i32 = 16384;

/// A user, with the iterations of each mechanism that has a credential.
#[derive(Clone, Debug)]
pub struct User {
    /// The name, without `User:`.
    pub name: String,
    /// The mechanisms and their iterations.
    pub credentials: Vec<(Mechanism, i32)>,
}

/// The SCRAM mechanism with this name.
pub fn mechanism(name: &str) -> Option<Mechanism> {
    MECHANISMS.iter().map(|(mechanism, _)| *mechanism).find(|mechanism| mechanism.name() == name)
}

fn code(mechanism: Mechanism) -> i8 {
    MECHANISMS.iter().find(|(known, _)| *known == mechanism).map_or(0, |(_, code)| *code)
}

/// The user with this name, if it exists, or all users by name.
pub fn describe(client: &mut Client, name: Option<&str>) -> Result<Vec<User>, Refusal> {
    // An empty list means all users. Kafka sends no response when it denies a null list.
    let users = name.map(|name| UserName::default().with_name(text(name)));
    let users = Some(Vec::from_iter(users));
    let response =
        client.call(&DescribeUserScramCredentialsRequest::default().with_users(users))?;
    check(response.error_code, response.error_message.as_deref())?;
    let mut users = Vec::new();
    for result in &response.results {
        if result.error_code == ErrorCode::ResourceNotFound.code() {
            continue;
        }
        check(result.error_code, result.error_message.as_deref())?;
        let credentials = MECHANISMS.iter().filter_map(|(mechanism, code)| {
            let found = result.credential_infos.iter().find(|info| info.mechanism == *code)?;
            Some((*mechanism, found.iterations))
        });
        users.push(User { name: result.user.to_string(), credentials: credentials.collect() });
    }
    users.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(users)
}

/// Sets and deletes credentials. Brokers accept one change of a user in each request.
/// Returns the broker's warning, if it sends one.
pub fn alter(
    client: &mut Client,
    name: &str,
    set: &[(Mechanism, i32, &str)],
    deleted: &[Mechanism],
) -> Result<Option<String>, Refusal> {
    let upsertions = set.iter().map(|&(mechanism, iterations, password)| {
        let salt = random_salt();
        // The broker rejects a larger count, so hashing that long would be wasted.
        let rounds = iterations.clamp(1, ITERATIONS_MAX).cast_unsigned();
        let salted = salted_password(mechanism, password, &salt, rounds).unwrap_or_default();
        ScramCredentialUpsertion::default()
            .with_name(text(name))
            .with_mechanism(code(mechanism))
            .with_iterations(iterations)
            .with_salt(salt.into())
            .with_salted_password(salted.into())
    });
    let deletions = deleted.iter().map(|mechanism| {
        ScramCredentialDeletion::default().with_name(text(name)).with_mechanism(code(*mechanism))
    });
    let request = AlterUserScramCredentialsRequest::default()
        .with_upsertions(upsertions.collect())
        .with_deletions(deletions.collect());
    let results = client.call(&request)?.results;
    for result in &results {
        check(result.error_code, result.error_message.as_deref())?;
    }
    let mut messages = results.iter().filter_map(|result| result.error_message.as_deref());
    Ok(messages.find(|message| message.contains("super.users")).map(str::to_owned))
}
