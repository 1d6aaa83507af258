//! How the nodes of a quorum reach each other: whoever starts a controller carries their messages.

mod schema;
pub mod wire;

use std::fmt::Debug;

use protocol_compat::ids::BrokerId;

pub use crate::raft::lineage::Lineage;
pub use crate::raft::quorum::messages::{
    Answer, Batches, Fetch, LogEnd, Replica, Request, RequestId, Standing, Token, Vote,
};

/// Carries messages, from the quorum thread: it must not block. What comes back is told by
/// [`ControllerHandle::hear`](crate::ControllerHandle::hear).
pub trait Peers: Send + Sync + Debug {
    /// Sends a request to another node.
    fn send(&self, id: RequestId, to: BrokerId, request: Request);

    /// Answers a request that was heard.
    fn answer(&self, token: Token, standing: Standing, answer: Answer);

    /// Where a voter is reached, as the log says.
    fn meet(&self, id: BrokerId, host: &str, port: u16);

    /// The lineage to send with every later message, and to check those of other nodes against.
    fn set_lineage(&self, _lineage: &Lineage) {}

    /// The negative ids under which `controller.quorum.bootstrap.servers` are reached.
    fn bootstrap_servers(&self) -> Vec<BrokerId> {
        Vec::new()
    }
}

/// Something that came from another node, or did not.
#[derive(Clone, PartialEq, Debug)]
pub enum Heard {
    /// It asks something.
    Asked {
        /// Comes back with the answer.
        token: Token,
        /// What.
        request: Request,
    },
    /// It answers.
    Answered {
        /// The request.
        id: RequestId,
        /// The node.
        from: BrokerId,
        /// What it knows of the quorum.
        standing: Standing,
        /// The answer.
        answer: Answer,
    },
    /// No answer will come: the connection is broken, was refused, or is silent.
    Unreachable {
        /// The request.
        id: RequestId,
        /// The node.
        to: BrokerId,
    },
}
