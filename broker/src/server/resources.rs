//! Logs the resources that a starting broker has, and warns of limits that cannot work.

use kelda_config::BrokerConfig;

use crate::runtime::budget::Budget;
use crate::runtime::file_limit::FileLimit;
use crate::runtime::host;

pub(super) fn log(config: &BrokerConfig, cores: u16, files: FileLimit) {
    let budget = Budget::of(config);
    tracing::info!(
        cores,
        memory_budget_bytes = budget.bytes(),
        open_files_max = files.limit,
        "resource limits"
    );
    if files.limit < files.needed() {
        tracing::warn!(
            limit = files.limit,
            needed = files.needed(),
            "the open file limit is too low: raise LimitNOFILE or ulimit -n, or lower kelda.cores"
        );
    }
    let available_bytes = host::memory_bytes();
    if budget.bytes() > available_bytes {
        tracing::warn!(
            available_bytes,
            "kelda.memory.bytes exceeds the memory of this container or machine"
        );
    }
    if config.message_max_bytes > budget.request_bytes_max() {
        tracing::warn!(
            request_bytes_max = budget.request_bytes_max(),
            "kelda.memory.bytes limits requests to less than message.max.bytes"
        );
    }
}
