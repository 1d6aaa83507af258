//! The budget's metrics, read at the time of a scrape.

use std::sync::Arc;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Gauge, GaugeVec, IntCounterVec, Opts};

use super::{Budget, Kind};

pub(crate) struct BudgetMetrics {
    budget: Arc<Budget>,
    total: Gauge,
    limit: GaugeVec,
    used: GaugeVec,
    waiting: GaugeVec,
    waits: IntCounterVec,
}

impl BudgetMetrics {
    pub(crate) fn new(budget: Arc<Budget>) -> prometheus::Result<Self> {
        let gauges = |name, help| GaugeVec::new(Opts::new(name, help), &["kind"]);
        let waits = Opts::new("kelda_memory_waits_total", "Operations that waited for memory.");
        Ok(Self {
            budget,
            total: Gauge::new("kelda_memory_budget_bytes", "The memory budget.")?,
            limit: gauges("kelda_memory_limit_bytes", "The most that the kind may use.")?,
            used: gauges("kelda_memory_used_bytes", "Bytes charged to the memory budget.")?,
            waiting: gauges("kelda_memory_waiting", "Operations that are waiting for memory.")?,
            waits: IntCounterVec::new(waits, &["kind"])?,
        })
    }

    fn families(&self) -> [&dyn Collector; 5] {
        [&self.total, &self.limit, &self.used, &self.waiting, &self.waits]
    }
}

impl Collector for BudgetMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.families().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.total.set(self.budget.bytes() as f64);
        let ledger = &self.budget.ledger;
        for (kind, label, ..) in Kind::ALL {
            self.limit.with_label_values(&[label]).set(ledger.limit(kind) as f64);
            self.used.with_label_values(&[label]).set(ledger.used(kind) as f64);
            self.waiting.with_label_values(&[label]).set(ledger.waiting(kind) as f64);
            let waits = self.waits.with_label_values(&[label]);
            waits.inc_by(ledger.waits(kind).saturating_sub(waits.get()));
        }
        self.families().into_iter().flat_map(Collector::collect).collect()
    }
}
