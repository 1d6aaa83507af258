//! One core's connections to a source.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::{MetadataRequest, ProduceRequest};
use kafka_protocol::protocol::Request;
use tokio::time::{Instant, timeout_at};

use super::pool::Pool;
use super::{Address, Source, SourceView};
use crate::core::Core;
use crate::mirror::halt::Failure;
use crate::mirror::rules::bounds::Allowance;
use crate::net::peer::foreign::{self, Encoded, ForeignConnection};
use crate::runtime::budget::{Account, Kind, Owner};
use crate::runtime::lock;

/// The first version with topic ids.
const METADATA_VERSION: i16 = 10;
const BROKERS_MAX: usize = 1_000;
/// The most brokers whose metadata is merged.
const VIEWS_MAX: usize = 16;

pub(super) struct Connector {
    pub(super) source: Arc<Source>,
    memory: Rc<Account>,
    own_cluster: Arc<str>,
    /// The id that every connection must confirm.
    pinned_cluster: RefCell<Option<String>>,
}

impl Connector {
    /// Opens a connection, and makes sure that it has reached the link's source.
    pub(super) async fn connect(&self, to: &Address) -> Result<ForeignConnection, Failure> {
        let access = lock(&self.source.access).clone().ok_or(Failure::NotLoaded)?;
        let patience = self.source.connections.admit().await?;
        let open = async {
            let memory = (&self.memory, Owner::principal(&self.source.name));
            let mut connection =
                ForeignConnection::open(&access.dialer, (&to.host, to.port), memory, patience)
                    .await?;
            let request = MetadataRequest::default().with_topics(Some(Vec::new()));
            let version = connection.version::<MetadataRequest>(METADATA_VERSION)?;
            let found = connection.call(version, &request).await?.0.cluster_id;
            Ok((connection, found.as_deref().map(str::to_owned)))
        };
        let (connection, found) = open.await.map_err(|error| Failure::connection(to, error))?;
        match self.pinned_cluster.borrow().clone() {
            _ if found.as_deref() == Some(&self.own_cluster) => {
                Err(Failure::OwnCluster(to.clone()))
            }
            Some(pinned) if found.as_ref() != Some(&pinned) => Err(Failure::OtherCluster {
                to: to.clone(),
                found: found.unwrap_or_default(),
                pinned,
            }),
            _ => Ok(connection),
        }
    }
}

pub(crate) struct SourceClient {
    connector: Rc<Connector>,
    /// Produce requests have pools of their own.
    pools: RefCell<BTreeMap<(Address, bool), Rc<Pool>>>,
}

impl SourceClient {
    pub(in crate::mirror) fn new(core: &Core, source: &Arc<Source>) -> Self {
        let connector = Connector {
            source: Arc::clone(source),
            memory: Rc::clone(&core.memory),
            own_cluster: Arc::clone(&core.shared.cluster_id),
            pinned_cluster: RefCell::default(),
        };
        Self { connector: Rc::new(connector), pools: RefCell::default() }
    }

    /// The memory for each kind of thing that a link keeps of its source's responses.
    pub(crate) fn allowance(&self) -> Allowance {
        Allowance::new(self.connector.memory.budget().limit(Kind::Mirror))
    }

    pub(crate) fn bootstrap(&self) -> Vec<Address> {
        lock(&self.connector.source.access)
            .as_ref()
            .map(|it| it.bootstrap.clone())
            .unwrap_or_default()
    }

    /// Sets the cluster id that new connections must confirm, and returns the previous one.
    pub(crate) fn pin(&self, cluster_id: Option<String>) -> Option<String> {
        self.connector.pinned_cluster.replace(cluster_id)
    }

    /// Closes the idle connections, except those that `is_kept` selects.
    pub(crate) fn close(&self, is_kept: impl Fn(&Address) -> bool) {
        self.pools.borrow_mut().retain(|(address, _), _| is_kept(address));
        self.pools.borrow().values().for_each(|pool| pool.close_unused());
    }

    pub(crate) async fn connect(&self, to: &Address) -> Result<ForeignConnection, Failure> {
        self.connector.connect(to).await
    }

    fn pool(&self, to: &Address, is_for_writes: bool) -> Rc<Pool> {
        let new = || Pool::new(to, is_for_writes, &self.connector);
        Rc::clone(self.pools.borrow_mut().entry((to.clone(), is_for_writes)).or_insert_with(new))
    }

    /// Whether a broker is known to lack an API.
    pub(crate) async fn lacks<Q: Request>(&self, to: &Address) -> bool {
        self.has::<Q>(to, Q::VERSIONS.min).await.is_ok_and(|it| !it)
    }

    /// Whether a broker has an API in a version from `oldest` on.
    pub(super) async fn has<Q: Request>(&self, to: &Address, oldest: i16) -> Result<bool, Failure> {
        match Box::pin(self.pool(to, false).version(Q::KEY, (oldest, Q::VERSIONS.max))).await {
            Err(Failure::Unsupported(_)) => Ok(false),
            version => version.map(|_| true),
        }
    }

    /// Sends what `build` makes for the newest common version up to `newest`. The request may be
    /// sent twice, because the source may have closed an idle connection.
    ///
    /// The response no longer counts in the memory budget. Before the caller waits again, it must
    /// reduce it to what it has asked for, or to an [`Allowance`].
    pub(crate) async fn call<Q: Request>(
        &self,
        to: &Address,
        newest: i16,
        build: impl FnOnce(i16) -> Q,
    ) -> Result<Q::Response, Failure> {
        let pool = self.pool(to, Q::KEY == ProduceRequest::KEY);
        let version = Box::pin(pool.version(Q::KEY, (Q::VERSIONS.min, newest))).await?;
        let failed = |error| Failure::connection(to, error);
        let response = pool.call(Encoded::of(version, &build(version)).map_err(failed)?).await?;
        Ok(foreign::decode::<Q>(&self.connector.memory, version, response).map_err(failed)?.0)
    }

    /// The merged metadata of these brokers. Those that are much slower than the first are left out.
    pub(crate) async fn view_of<'a>(
        &self,
        brokers: impl IntoIterator<Item = &'a Address>,
    ) -> Result<SourceView, Failure> {
        let all = |_| MetadataRequest::default().with_topics(None);
        let calls =
            brokers.into_iter().take(VIEWS_MAX).map(|to| self.call(to, METADATA_VERSION, all));
        let (mut calls, start) = (FuturesUnordered::from_iter(calls), Instant::now());
        let mut failure = Failure::Unreachable;
        let mut view = loop {
            match calls.next().await.ok_or_else(|| failure.clone())? {
                Ok(response) => break SourceView::of(response),
                Err(error) => failure = error,
            }
        };
        self.check_size(&view)?;
        let deadline = Instant::now() + start.elapsed() * 2 + Duration::from_millis(500);
        while let Ok(Some(response)) = timeout_at(deadline, calls.next()).await {
            response.into_iter().for_each(|response| view.merge(SourceView::of(response)));
            self.check_size(&view)?;
        }
        Ok(view)
    }

    /// Several jobs have a copy of the view.
    fn check_size(&self, view: &SourceView) -> Result<(), Failure> {
        if view.brokers.len() > BROKERS_MAX {
            return Err(Failure::Brokers(BROKERS_MAX));
        }
        self.allowance().share(2).take(view.size_bytes(), "topics")
    }
}
