//! Restarts that stop no write: when a node may stop, and when its peers reach it again
//! (docs/upgrades.md). Brokers and nodes that are only controllers share this code.

mod assess;
mod costs;
mod name;
mod patience;
mod peers;
pub(crate) mod reach;
mod replicas;
pub(crate) mod stop;

use std::sync::Arc;

use kelda_config::BrokerConfig;

pub(crate) use self::assess::assess;
pub(crate) use self::costs::Verdict;
use crate::core::shared::Shared;
use crate::health::rejoin::Rejoin;
use crate::kraft::ActiveController;
use crate::security::Security;

/// This node.
#[derive(Clone, Debug)]
pub(crate) struct Local {
    pub(crate) config: Arc<BrokerConfig>,
    pub(crate) cluster_id: Arc<str>,
    pub(crate) security: Arc<Security>,
    pub(crate) controller: ActiveController,
    pub(crate) rejoin: Arc<Rejoin>,
}

impl Local {
    pub(crate) fn of(shared: &Shared) -> Self {
        Self {
            config: Arc::clone(&shared.config),
            cluster_id: Arc::clone(&shared.cluster_id),
            security: Arc::clone(&shared.security),
            controller: shared.controller.clone(),
            rejoin: Arc::clone(&shared.rejoin),
        }
    }
}
