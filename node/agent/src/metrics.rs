//! Metrics of the agent.

use basalt_runtime::metrics::{counter, seconds};
use prometheus::{Histogram, IntCounter, IntCounterVec, Opts, Registry};

/// Counters of the agent.
#[derive(Debug, Clone)]
pub struct AgentMetrics {
    pub passes: IntCounter,
    pub pass_seconds: Histogram,
    pub steps: IntCounter,
    pub failures: IntCounter,
    pub deferred: IntCounter,
    pub orphans: IntCounter,
    pub denied_packets: IntCounterVec,
    pub migration: basalt_migration::metrics::Metrics,
}

impl AgentMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two agents share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let failures = counter("basalt_agent_step_failures_total", "Steps that failed and were reported.")?;
        let help = "Packets of guests on bridges that confinement has denied.";
        let denied_packets = IntCounterVec::new(Opts::new("basalt_network_denied_packets_total", help), &["rule"])?;
        registry.register(Box::new(denied_packets.clone()))?;
        Ok(AgentMetrics {
            denied_packets,
            passes: counter("basalt_agent_passes_total", "Full passes over this host.")?,
            pass_seconds: seconds(registry, "basalt_agent_pass_seconds", "Duration of a full pass over this host.")?,
            steps: counter("basalt_agent_steps_total", "Steps executed on this host.")?,
            deferred: counter("basalt_agent_deferred_total", "Passes deferred to a later retry.")?,
            orphans: counter("basalt_agent_orphans_total", "Instances removed because they are not placed here.")?,
            migration: basalt_migration::metrics::Metrics::register(registry, failures.clone())?,
            failures,
        })
    }
}
