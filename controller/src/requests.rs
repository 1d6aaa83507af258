//! What the active controller decides for others: each request with its decision.

use std::collections::BTreeSet;

use kafka_protocol::messages::update_raft_voter_response::CurrentLeader;
use kafka_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, AllocateProducerIdsRequest,
    AlterClientQuotasRequest, AlterConfigsRequest, AlterPartitionReassignmentsRequest,
    AlterPartitionRequest, AlterUserScramCredentialsRequest, AssignReplicasToDirsRequest,
    BrokerHeartbeatRequest, BrokerId, BrokerRegistrationRequest, ControllerRegistrationRequest,
    CreateAclsRequest, CreateDelegationTokenRequest, CreatePartitionsRequest, CreateTopicsRequest,
    DeleteAclsRequest, DeleteTopicsRequest, DescribeQuorumRequest, ElectLeadersRequest,
    ExpireDelegationTokenRequest, IncrementalAlterConfigsRequest, RemoveRaftVoterRequest,
    RemoveRaftVoterResponse, RenewDelegationTokenRequest, UnregisterBrokerRequest,
    UpdateFeaturesRequest, UpdateRaftVoterRequest, UpdateRaftVoterResponse,
};
use protocol_compat::codec::UnregisterControllerRequest;

use crate::core::{Core, ToldWhen};
use crate::decide::{
    Decision, PartitionQuota, acls, activation, brokers, configs, directories, elections, isr,
    partitions, quorum, quotas, reassignments, scram, topics,
};
use crate::error::ControllerError;
use crate::not_controller::NotController;
use crate::records::control::Voter;
use crate::restarts::{Claim, Restarts};
use crate::token::TokenRequest;

/// The newest version whose answers depend on it.
const NEWEST: i16 = 2;

/// What is to be known of a request besides what it says.
#[derive(Clone, Default)]
pub struct Asked {
    /// The version that the client speaks, where the answer depends on it.
    pub version: Option<i16>,
    /// How many partitions the client may create or delete.
    pub quota: PartitionQuota,
    /// Of the hosts that AlterClientQuotas names, those that are no addresses and cannot be resolved.
    pub unknown_hosts: BTreeSet<String>,
}

impl std::fmt::Debug for Asked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asked").field("version", &self.version).finish_non_exhaustive()
    }
}

/// The place of the active controller, where requests are decided.
pub struct Seat<'a>(pub(crate) &'a mut Core);

/// A request to the active controller.
pub trait ControllerRequest: NotController<Response: Send> + Clone + Send + 'static {
    /// Key of its API.
    const KEY: i16;

    /// Decides it.
    ///
    /// # Errors
    /// The metadata log failed.
    fn decide(&self, seat: Seat<'_>, asked: Asked) -> Result<Self::Response, ControllerError>;
}

macro_rules! requests {
    ($($key:literal $request:ty = |$core:ident, $asked:ident, $r:ident| $decide:expr;)*) => {
        $(impl ControllerRequest for $request {
            const KEY: i16 = $key;

            fn decide(&self, seat: Seat<'_>, asked: Asked) -> Result<Self::Response, ControllerError> {
                let ($core, $asked, $r) = (seat.0, asked, self);
                $decide
            }
        })*
    };
}

requests! {
    19 CreateTopicsRequest = |core, asked, r| core.decide(|context, _, _| {
        context.quota = asked.quota;
        topics::create(context, r)
    });
    20 DeleteTopicsRequest = |core, asked, r| core.decide(|context, _, _| {
        context.quota = asked.quota;
        topics::delete(context, r)
    });
    30 CreateAclsRequest = |core, _asked, r| core.decide(|context, _, _| acls::create(context, r));
    31 DeleteAclsRequest = |core, _asked, r| core.decide(|context, _, _| acls::delete(context, r));
    33 AlterConfigsRequest = |core, _asked, r| core.decide(|context, _, _| configs::replace(context, r));
    37 CreatePartitionsRequest = |core, asked, r| core.decide(|context, _, _| {
        context.quota = asked.quota;
        partitions::create(context, r)
    });
    38 TokenRequest<CreateDelegationTokenRequest> = |core, _asked, r| {
        core.decide_token(|tokens, context, now_ms| tokens.create(context, r, now_ms))
    };
    39 TokenRequest<RenewDelegationTokenRequest> = |core, _asked, r| {
        core.decide_token(|tokens, context, now_ms| tokens.renew(context.image, r, now_ms))
    };
    40 TokenRequest<ExpireDelegationTokenRequest> = |core, _asked, r| {
        core.decide_token(|tokens, context, now_ms| tokens.expire(context.image, r, now_ms))
    };
    43 ElectLeadersRequest = |core, _asked, r| {
        core.decide(|context, sessions, _| elections::elect(context, &sessions.reports, r))
    };
    44 IncrementalAlterConfigsRequest = |core, _asked, r| {
        core.decide(|context, _, _| configs::incremental(context, r))
    };
    45 AlterPartitionReassignmentsRequest = |core, _asked, r| {
        core.decide(|context, _, _| reassignments::alter(context, r))
    };
    49 AlterClientQuotasRequest = |core, asked, r| {
        core.decide(|context, _, _| quotas::alter(context, r, &asked.unknown_hosts))
    };
    51 AlterUserScramCredentialsRequest = |core, _asked, r| {
        core.decide_token(|tokens, context, now_ms| scram::alter(context.image, tokens, r, now_ms))
    };
    55 DescribeQuorumRequest = |core, asked, r| {
        let view = core.quorum_view();
        let mut response = quorum::describe(&view, r, asked.version.unwrap_or(NEWEST));
        if r.unknown_tagged_fields.contains_key(&crate::facts::TAG) {
            core.with_context(|context, _, _| context.facts().attach(&mut response.unknown_tagged_fields));
        }
        let Some((claim, id)) = Claim::read(r) else { return Ok(response) };
        core.decide(|context, sessions, now| {
            let holder = sessions.stop_turn.claim(claim, id, now);
            let is_cluster_stopping = sessions.stop_turn.has_all(view.running());
            let returning = sessions.returning(context.image);
            Decision::answer(Restarts { holder, is_cluster_stopping, returning }.attach(response))
        })
    };
    56 AlterPartitionRequest = |core, _asked, r| core.decide(|context, _, _| isr::alter(context, r));
    57 UpdateFeaturesRequest = |core, asked, r| {
        core.update_features(r, asked.version.unwrap_or(NEWEST))
    };
    62 BrokerRegistrationRequest = |core, _asked, r| {
        core.decide(|context, sessions, now| brokers::register(context, sessions, now, r))
    };
    63 BrokerHeartbeatRequest = |core, _asked, r| core.heartbeat(r);
    64 UnregisterBrokerRequest = |core, _asked, r| {
        core.decide(|context, _, _| brokers::unregister(context, r))
    };
    67 AllocateProducerIdsRequest = |core, _asked, r| core.allocate_producer_ids(r);
    70 ControllerRegistrationRequest = |core, _asked, r| {
        core.decide(|context, _, _| activation::register_other(context, r))
    };
    73 AssignReplicasToDirsRequest = |core, _asked, r| {
        core.decide(|context, _, _| directories::assign(context, r))
    };
    80 AddRaftVoterRequest = |core, _asked, r| {
        let added = quorum::added(&core.quorum_view(), r);
        let (code, text) = core.change_voters(added, Vec::push, ToldWhen::Committed)?;
        Ok(AddRaftVoterResponse::default().with_error_code(code).with_error_message(text))
    };
    81 RemoveRaftVoterRequest = |core, _asked, r| {
        let removed = quorum::removed(&core.quorum_view(), r);
        let remove = |voters: &mut Vec<Voter>, id| voters.retain(|voter| voter.id != id);
        let (code, text) = core.change_voters(removed, remove, ToldWhen::Committed)?;
        Ok(RemoveRaftVoterResponse::default().with_error_code(code).with_error_message(text))
    };
    82 UpdateRaftVoterRequest = |core, _asked, r| {
        let view = core.quorum_view();
        let update = |voters: &mut Vec<Voter>, new: Voter| {
            voters.iter_mut().filter(|voter| voter.id == new.id).for_each(|voter| *voter = new.clone());
        };
        let (code, _) = core.change_voters(quorum::updated(&view, r), update, ToldWhen::Written)?;
        let leader = CurrentLeader::default()
            .with_leader_id(BrokerId(view.leader.0))
            .with_leader_epoch(view.epoch.0);
        Ok(UpdateRaftVoterResponse::default().with_error_code(code).with_current_leader(leader))
    };
    94 UnregisterControllerRequest = |core, _asked, r| {
        core.decide(|context, _, _| quorum::unregister_controller(context, r))
    };
}
