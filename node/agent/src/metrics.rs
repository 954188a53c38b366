//! Metrics of the agent.

use basalt_runtime::metrics::{counter, seconds_histogram};
use prometheus::{Histogram, IntCounter, IntCounterVec, Opts, Registry};

/// Counters of the agent.
#[derive(Debug, Clone)]
pub struct AgentMetrics {
    /// Passes that check the whole host, rather than one instance or volume.
    pub full_passes: IntCounter,
    pub pass_seconds: Histogram,
    /// Executed steps. A step is one action on the host for an instance or volume.
    pub steps: IntCounter,
    pub step_failures: IntCounter,
    /// Passes that could not do their work yet, and are retried later.
    pub deferred_passes: IntCounter,
    /// Instances that were removed from this host because they are not placed on this member.
    pub removed_orphans: IntCounter,
    pub denied_packets: IntCounterVec,
    pub migration: basalt_migration::metrics::Metrics,
}

impl AgentMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// The name of a metric is already registered, which happens if two agents share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let failures = counter("basalt_agent_step_failures_total", "Steps that failed and were reported.")?;
        let help = "Packets of guests on bridges that confinement has denied.";
        let denied_packets = IntCounterVec::new(Opts::new("basalt_network_denied_packets_total", help), &["rule"])?;
        registry.register(Box::new(denied_packets.clone()))?;
        Ok(AgentMetrics {
            denied_packets,
            full_passes: counter("basalt_agent_passes_total", "Full passes over this host.")?,
            pass_seconds: seconds_histogram(
                registry,
                "basalt_agent_pass_seconds",
                "Duration of a full pass over this host.",
            )?,
            steps: counter("basalt_agent_steps_total", "Steps executed on this host.")?,
            deferred_passes: counter("basalt_agent_deferred_total", "Passes deferred to a later retry.")?,
            removed_orphans: counter(
                "basalt_agent_orphans_total",
                "Instances removed because they are not placed here.",
            )?,
            migration: basalt_migration::metrics::Metrics::register(registry, failures.clone())?,
            step_failures: failures,
        })
    }
}
