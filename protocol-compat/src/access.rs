//! The access rules of the API table, in the terms of Kafka's ACLs.

/// What a principal needs in order to use an API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Nothing. The API is served before authentication.
    Open,
    /// An authenticated connection.
    Authenticated,
    /// `CLUSTER_ACTION` on the cluster. Client quotas do not apply when a broker sends the request.
    InterBroker,
    /// Each operation on every resource of that kind in the request.
    Needs(&'static [(Operation, Resource)]),
}

/// An ACL operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are those of Kafka's ACLs")]
pub enum Operation {
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    DescribeConfigs,
    AlterConfigs,
}

/// A kind of ACL resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are those of Kafka's ACLs")]
pub enum Resource {
    Topic,
    Group,
    Cluster,
    TransactionalId,
    /// The topic, group or cluster that a config resource belongs to.
    Config,
}
