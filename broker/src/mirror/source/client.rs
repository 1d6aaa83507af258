//! One core's connections to a source.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::protocol::Request;
use kelda_client::client::name_of;
use protocol_compat::ErrorCode;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::{Address, Source, SourceView};
use crate::core::Core;
use crate::net::peer::foreign::ForeignConnection;
use crate::runtime::budget::{Account, Owner};
use crate::runtime::lock;
use crate::runtime::tasks;

/// The connections to one broker for requests other than a feed's.
const CONNECTIONS_MAX: usize = 8;
/// The first version with topic ids.
const METADATA_VERSION: i16 = 10;

struct Pool {
    idle: RefCell<Vec<ForeignConnection>>,
    permits: Semaphore,
}

pub(crate) struct SourceClient {
    source: Arc<Source>,
    memory: Rc<Account>,
    own_cluster: Arc<str>,
    /// The id that every connection must confirm.
    pub(crate) pinned_cluster: RefCell<Option<String>>,
    pools: RefCell<BTreeMap<Address, Rc<Pool>>>,
}

/// An error code of the source, with the ACL that it asks for.
pub(crate) fn explain(code: i16, operation: &str) -> String {
    let resource = match ErrorCode::from_code(code) {
        Some(ErrorCode::TopicAuthorizationFailed) => "topic",
        Some(ErrorCode::GroupAuthorizationFailed) => "group",
        Some(ErrorCode::ClusterAuthorizationFailed) => "cluster",
        Some(ErrorCode::TransactionalIdAuthorizationFailed) => "transactional id",
        _ => return format!("the source responded with {}", name_of(code)),
    };
    format!("{}: the login needs {operation} on the {resource} at the source", name_of(code))
}

impl SourceClient {
    pub(in crate::mirror) fn new(core: &Core, source: &Arc<Source>) -> Self {
        Self {
            source: Arc::clone(source),
            memory: Rc::clone(&core.memory),
            own_cluster: Arc::clone(&core.shared.cluster_id),
            pinned_cluster: RefCell::default(),
            pools: RefCell::default(),
        }
    }

    pub(crate) fn bootstrap(&self) -> Vec<Address> {
        lock(&self.source.access).as_ref().map(|it| it.bootstrap.clone()).unwrap_or_default()
    }

    /// Closes the idle connections, except those that `is_kept` selects.
    pub(crate) fn close(&self, is_kept: impl Fn(&Address) -> bool) {
        self.pools.borrow_mut().retain(|address, _| is_kept(address));
    }

    /// Opens a connection, and makes sure that it has reached the link's source.
    pub(crate) async fn connect(&self, to: &Address) -> Result<ForeignConnection, String> {
        let access = lock(&self.source.access).clone().ok_or("the link's file is not loaded")?;
        let open = async {
            let memory = (&self.memory, Owner::principal(&self.source.name));
            let mut connection =
                ForeignConnection::open(&access.dialer, (&to.host, to.port), memory).await?;
            let request = MetadataRequest::default().with_topics(Some(Vec::new()));
            let version = connection.version::<MetadataRequest>(METADATA_VERSION)?;
            let found = connection.call(version, &request).await?.0.cluster_id;
            Ok((connection, found.as_deref().map(str::to_owned)))
        };
        let (connection, found) = open.await.map_err(|error| describe(to, &error))?;
        match &*self.pinned_cluster.borrow() {
            _ if found.as_deref() == Some(&self.own_cluster) => {
                Err(format!("{to} has the id of this cluster, and so cannot be its source"))
            }
            Some(pinned) if found.as_ref() != Some(pinned) => Err(format!(
                "{to} belongs to cluster {}, but the mirror's source is {pinned}",
                found.unwrap_or_default()
            )),
            _ => Ok(connection),
        }
    }

    /// Sends what `build` makes for the newest common version up to `newest`. The request may be
    /// sent twice, because the source may have closed an idle connection.
    pub(crate) async fn call<Q: Request>(
        &self,
        to: &Address,
        newest: i16,
        build: impl Fn(i16) -> Q,
    ) -> Result<Q::Response, String> {
        let new =
            || Rc::new(Pool { idle: RefCell::default(), permits: Semaphore::new(CONNECTIONS_MAX) });
        let pool = Rc::clone(self.pools.borrow_mut().entry(to.clone()).or_insert_with(new));
        let _permit = tasks::idle(pool.permits.acquire()).await;
        loop {
            let idle = pool.idle.borrow_mut().pop();
            let (was_idle, mut connection) = match idle {
                Some(connection) => (true, connection),
                None => (false, Box::pin(self.connect(to)).await?),
            };
            let version = connection.version::<Q>(newest).map_err(|error| describe(to, &error))?;
            match Box::pin(connection.call(version, &build(version))).await {
                Ok((response, _)) => {
                    pool.idle.borrow_mut().push(connection);
                    return Ok(response);
                }
                Err(error) if was_idle && error.kind() != ErrorKind::TimedOut => pool.idle.take(),
                Err(error) => {
                    pool.idle.take();
                    return Err(describe(to, &error));
                }
            };
        }
    }

    /// The merged metadata of these brokers. Those that are much slower than the first are left out.
    pub(crate) async fn view_of<'a>(
        &self,
        brokers: impl IntoIterator<Item = &'a Address>,
    ) -> Result<SourceView, String> {
        let all = |_| MetadataRequest::default().with_topics(None);
        let calls = brokers.into_iter().map(|to| self.call(to, METADATA_VERSION, all));
        let (mut calls, start) = (FuturesUnordered::from_iter(calls), Instant::now());
        let mut failure = "the source has no broker".to_owned();
        let mut view = loop {
            match calls.next().await.ok_or_else(|| failure.clone())? {
                Ok(response) => break SourceView::of(response),
                Err(error) => failure = error,
            }
        };
        let deadline = Instant::now() + start.elapsed() * 2 + Duration::from_millis(500);
        while let Ok(Some(response)) = timeout_at(deadline, calls.next()).await {
            response.into_iter().for_each(|response| view.merge(SourceView::of(response)));
        }
        Ok(view)
    }
}

pub(in crate::mirror) fn describe(to: &Address, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::PermissionDenied => format!("the login to {to} failed: {error}"),
        ErrorKind::TimedOut => format!("{to} does not respond"),
        ErrorKind::UnexpectedEof => {
            format!("{to} closed the connection: it is stopping, or has another security.protocol")
        }
        // A TLS alert, read as the size of a response.
        _ if error.to_string().contains("frame size exceeds") => {
            format!("{to} does not speak the protocol that security.protocol names: {error}")
        }
        _ => format!("the connection to {to} failed: {error}"),
    }
}
