//! Rules of the APIs for ACLs, SCRAM credentials and delegation tokens.

use std::collections::BTreeSet;

use kafka_protocol::messages as m;
use serde_json::json;

use super::{CLUSTER_DENIED, authenticated_rules, cluster_rules};
use crate::authorization::changes;

cluster_rules! {
    m::DescribeAclsRequest => m::DescribeAclsResponse, Describe, |_, _, why| {
        m::DescribeAclsResponse::default().with_error_code(CLUSTER_DENIED).with_error_message(why)
    };

    m::CreateAclsRequest => m::CreateAclsResponse, Alter, |request, _, why| {
        let result = m::create_acls_response::AclCreationResult::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(why);
        m::CreateAclsResponse::default().with_results(vec![result; request.creations.len()])
    }, changes changes::created_acls;

    m::DeleteAclsRequest => m::DeleteAclsResponse, Alter, |request, _, why| {
        let result = m::delete_acls_response::DeleteAclsFilterResult::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(why);
        m::DeleteAclsResponse::default().with_filter_results(vec![result; request.filters.len()])
    }, changes changes::deleted_acls;

    m::DescribeUserScramCredentialsRequest => m::DescribeUserScramCredentialsResponse, Describe,
    |request, _, _| {
        let result =
            m::describe_user_scram_credentials_response::DescribeUserScramCredentialsResult::default()
                .with_error_code(CLUSTER_DENIED)
                .with_error_message(None);
        m::DescribeUserScramCredentialsResponse::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(None)
            .with_results(vec![result; request.users.as_ref().map_or(0, Vec::len)])
    };

    m::AlterUserScramCredentialsRequest => m::AlterUserScramCredentialsResponse, Alter,
    |request, _, why| {
        let deleted = request.deletions.iter().map(|it| &it.name);
        let users = BTreeSet::from_iter(deleted.chain(request.upsertions.iter().map(|it| &it.name)));
        let results = users.into_iter().map(|user| {
            m::alter_user_scram_credentials_response::AlterUserScramCredentialsResult::default()
                .with_user(user.clone())
                .with_error_code(CLUSTER_DENIED)
                .with_error_message(why.clone())
        });
        m::AlterUserScramCredentialsResponse::default().with_results(results.collect())
    }, changes changes::credentials;
}

// A token's owner and renewers need no ACL. The handlers check the ACLs for other users' tokens,
// because Kafka first checks how the connection was authenticated.
authenticated_rules! {
    m::CreateDelegationTokenRequest => m::CreateDelegationTokenResponse, changes |request| {
        let owner = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
        let renewers = Vec::from_iter(request.renewers.iter().map(|it| it.principal_name.as_str()));
        vec![json!({"owner": owner, "renewers": renewers})]
    };
    m::RenewDelegationTokenRequest => m::RenewDelegationTokenResponse,
        changes |request| vec![json!({"period_ms": request.renew_period_ms})];
    m::ExpireDelegationTokenRequest => m::ExpireDelegationTokenResponse,
        changes |request| vec![json!({"period_ms": request.expiry_time_period_ms})];
    m::DescribeDelegationTokenRequest => m::DescribeDelegationTokenResponse;
}
