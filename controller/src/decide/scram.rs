//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use protocol_compat::ErrorCode;

use super::tokens::Tokens;
use super::{Decision, text};
use crate::image::{MetadataImage, ScramImage};
use crate::records::MetadataRecord;
use crate::records::metadata::{RemoveUserScramCredentialRecord, UserScramCredentialRecord};
use crate::scram::Keys;

const SHA_256: i8 = 1;
const SHA_512: i8 = 2;
const ITERATIONS_MIN: i32 = 4096;
const ITERATIONS_MAX: i32 = 16_384;
/// Every login sends the salt to a client that is not authenticated yet.
const SALT_BYTES_MAX: usize = 32 * 1024;
/// The `metadata.version` 3.5-IV2.
const SCRAM_SINCE: i16 = 11;

/// An error code and its message.
type Failure = (ErrorCode, Option<&'static str>);

/// Lists the mechanisms and iterations of the named users, or of all if the request names none.
#[must_use]
pub fn describe(
    scram: &ScramImage,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut is_repeated = BTreeMap::new();
    for user in request.users.iter().flatten() {
        is_repeated.entry(user.name.as_str()).and_modify(|it| *it = true).or_insert(false);
    }
    if is_repeated.is_empty() {
        is_repeated.extend(scram.iter().map(|(_, user, _)| (user, false)));
    }
    let results = is_repeated.into_iter().map(|(user, is_repeated)| {
        let result = DescribeUserScramCredentialsResult::default().with_user(text(user));
        let infos = [SHA_256, SHA_512].into_iter().filter_map(|mechanism| {
            let iterations = scram.get(mechanism, user)?.iterations;
            Some(CredentialInfo::default().with_mechanism(mechanism).with_iterations(iterations))
        });
        let infos: Vec<_> = infos.collect();
        let (code, message) = if is_repeated {
            (
                ErrorCode::DuplicateResource,
                "Cannot describe SCRAM credentials for the same user twice in a single request",
            )
        } else if infos.is_empty() {
            (
                ErrorCode::ResourceNotFound,
                "Attempt to describe a user credential that does not exist",
            )
        } else {
            return result.with_credential_infos(infos);
        };
        let message = text(format!("{message}: {user}"));
        result.with_error_code(code.code()).with_error_message(Some(message))
    });
    DescribeUserScramCredentialsResponse::default().with_results(results.collect())
}

/// Deletes and stores credentials. A request may change one credential of each user. A user's
/// delegation tokens go with its last credential.
pub(crate) fn alter(
    image: &MetadataImage,
    tokens: &mut Tokens,
    request: &AlterUserScramCredentialsRequest,
    now_ms: i64,
) -> Decision<AlterUserScramCredentialsResponse> {
    let is_supported = image.features().metadata_version() >= SCRAM_SINCE;
    let deletions =
        request.deletions.iter().map(|it| (it.name.as_str(), delete(image.scram(), it)));
    let upsertions = request.upsertions.iter().map(|it| (it.name.as_str(), upsert(it)));
    let mut outcomes: BTreeMap<&str, Result<MetadataRecord, Failure>> = BTreeMap::new();
    for (user, outcome) in deletions.chain(upsertions) {
        let outcome = match outcomes.get(user) {
            Some(Err(_)) => continue,
            Some(Ok(_)) => Err((
                ErrorCode::DuplicateResource,
                Some("A user credential cannot be altered twice in the same request"),
            )),
            None if is_supported => outcome,
            None => Err((
                ErrorCode::UnsupportedVersion,
                Some("The current metadata.version does not support SCRAM"),
            )),
        };
        outcomes.insert(user, outcome);
    }
    let results = outcomes.iter().map(|(user, outcome)| {
        let (code, message) = outcome.as_ref().err().copied().unwrap_or((ErrorCode::None, None));
        AlterUserScramCredentialsResult::default()
            .with_user(text(*user))
            .with_error_code(code.code())
            .with_error_message(message.map(text))
    });
    let response = AlterUserScramCredentialsResponse::default().with_results(results.collect());
    let deleted = outcomes.iter().filter(|(user, outcome)| {
        let has = |mechanism| image.scram().get(mechanism, user).is_some();
        matches!(outcome, Ok(MetadataRecord::RemoveUserScramCredential(_)))
            && !(has(SHA_256) && has(SHA_512))
    });
    // A large batch is split, so the tokens go first.
    let mut records = tokens.remove_of(image, deleted.map(|(user, _)| *user), now_ms);
    records.extend(outcomes.into_values().flatten());
    Decision { records, response }
}

/// Whether a user has any credential.
pub(super) fn exists(scram: &ScramImage, user: &str) -> bool {
    [SHA_256, SHA_512].into_iter().any(|mechanism| scram.get(mechanism, user).is_some())
}

fn check_user(user: &str, mechanism: i8) -> Result<(), Failure> {
    if user.is_empty() {
        return Err((ErrorCode::UnacceptableCredential, Some("Username must not be empty")));
    }
    if !matches!(mechanism, SHA_256 | SHA_512) {
        return Err((ErrorCode::UnsupportedSaslMechanism, Some("Unknown SCRAM mechanism")));
    }
    Ok(())
}

fn delete(
    scram: &ScramImage,
    deletion: &ScramCredentialDeletion,
) -> Result<MetadataRecord, Failure> {
    let (name, mechanism) = (deletion.name.to_string(), deletion.mechanism);
    check_user(&name, mechanism)?;
    if scram.get(mechanism, &name).is_none() {
        let message = "Attempt to delete a user credential that does not exist";
        return Err((ErrorCode::ResourceNotFound, Some(message)));
    }
    Ok(MetadataRecord::RemoveUserScramCredential(RemoveUserScramCredentialRecord {
        name,
        mechanism,
    }))
}

fn upsert(upsertion: &ScramCredentialUpsertion) -> Result<MetadataRecord, Failure> {
    check_user(&upsertion.name, upsertion.mechanism)?;
    let unacceptable = |message| Err((ErrorCode::UnacceptableCredential, Some(message)));
    if upsertion.iterations < ITERATIONS_MIN {
        return unacceptable("Too few iterations");
    }
    if upsertion.iterations > ITERATIONS_MAX {
        return unacceptable("Too many iterations");
    }
    if upsertion.salt.len() > SALT_BYTES_MAX {
        return unacceptable("The salt is too long");
    }
    // Kafka fails in this way too.
    if upsertion.salted_password.is_empty() {
        return Err((ErrorCode::UnknownServerError, None));
    }
    let keys = match upsertion.mechanism {
        SHA_256 => Keys::sha_256(&upsertion.salted_password),
        _ => Keys::sha_512(&upsertion.salted_password),
    };
    Ok(MetadataRecord::UserScramCredential(UserScramCredentialRecord {
        name: upsertion.name.to_string(),
        mechanism: upsertion.mechanism,
        // A slice would keep the request, with its salted password, in memory.
        salt: Bytes::copy_from_slice(&upsertion.salt),
        stored_key: keys.stored_key.into(),
        server_key: keys.server_key.into(),
        iterations: upsertion.iterations,
    }))
}
