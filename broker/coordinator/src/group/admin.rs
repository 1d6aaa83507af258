//! What is asked about groups as a whole: ListGroups, DescribeGroups.

use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ErrorCode;

use super::api::{DescribedGroup, DescribedMember, ListGroups, ListedGroup};
use super::classic::State;
use super::kind::classic;
use super::{GroupShard, RequestContext};

impl GroupShard {
    pub(super) fn list(&self, filter: &ListGroups) -> Vec<ListedGroup> {
        let passes = |list: &[Arc<str>], name: &str| {
            list.is_empty() || list.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
        };
        self.groups
            .values()
            .filter(|group| {
                passes(&filter.states, group.state())
                    || (group.state() == "NotReady" && passes(&filter.states, "not_ready"))
            })
            .filter(|group| passes(&filter.types, group.kind().name()))
            .map(|group| ListedGroup {
                group_id: Arc::clone(group.id()),
                protocol_type: group.protocol_type().into(),
                state: group.state(),
                group_type: group.kind().name(),
            })
            .collect()
    }

    pub(super) fn describe(&self, context: &RequestContext, id: &Arc<str>) -> DescribedGroup {
        let Some(group) = classic(&self.groups, id) else {
            let mut missing = DescribedGroup::failed(Arc::clone(id), ErrorCode::None);
            missing.state = "Dead";
            if context.api_version >= 6 {
                let other = self.groups.contains_key(id);
                let why = if other { "is not a classic group" } else { "not found" };
                missing.error = ErrorCode::GroupIdNotFound;
                missing.error_message = Some(format!("Group {id} {why}."));
            }
            return missing;
        };
        let stable = group.state == State::Stable;
        let protocol = group.protocol.clone().filter(|_| stable).unwrap_or_else(|| "".into());
        let members = group.members.iter().map(|(member_id, member)| DescribedMember {
            member_id: Arc::clone(member_id),
            group_instance_id: member.instance_id.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            metadata: match stable {
                true => member.metadata(&protocol),
                false => member.protocols.first().map(|it| it.1.clone()).unwrap_or_default(),
            },
            assignment: if stable { member.assignment.clone() } else { Bytes::new() },
        });
        DescribedGroup {
            group_id: Arc::clone(id),
            error: ErrorCode::None,
            error_message: None,
            state: group.state.name(),
            protocol_type: group.protocol_type.clone().unwrap_or_else(|| "".into()),
            members: members.collect(),
            protocol,
        }
    }
}
