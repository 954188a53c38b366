//! The metrics of all parts of the agent.

use std::time::Duration;

use basalt_agent::metrics::AgentMetrics;
use basalt_backup::metrics::BackupMetrics;
use basalt_controller::metrics::{FailoverMetrics, NetworkMetrics, SchedulerMetrics};
use basalt_model::backup_target::{BackupTarget, TrialRestoreResult};
use basalt_model::{ClusterState, PoolName, Timestamp, testing};
use basalt_pools::metrics::PoolMetrics;
use prometheus::Registry;

/// Dashboards and alerts depend on these names.
#[test]
fn names_are_what_they_were() {
    let registry = Registry::new();
    let agent = AgentMetrics::register(&registry).unwrap();
    SchedulerMetrics::register(&registry).unwrap();
    NetworkMetrics::register(&registry).unwrap();
    FailoverMetrics::register(&registry).unwrap();
    let pools = PoolMetrics::register(&registry).unwrap();
    let pool = PoolName::new("default").unwrap();
    pools.set_space(&pool, 1, 2, 0);
    pools.set_health(&pool, true, 0);
    let backups = BackupMetrics::register(&registry).unwrap();
    let mut state = ClusterState::default();
    let verified = Some(TrialRestoreResult { ended_at: Timestamp(1), restored_name: String::new(), failure: None });
    let backup_target = BackupTarget { last_trial_restore: verified, ..testing::backup_target("nas") };
    state.backup_targets.insert(backup_target.name.clone(), backup_target);
    let mut volume = testing::volume("default", "mail");
    volume.config = testing::map(&[("backups.target", "nas")]);
    state.volumes.insert(volume.id, volume.clone());
    backups.update_gauges(&state, volume.owner);
    let instance = testing::instance("web");
    let ages = [(instance.id, Duration::from_secs(5))].into();
    state.instances.insert(instance.id, instance);
    agent.migration.set_standby_ages(&state, &ages);
    let names: Vec<String> = registry.gather().iter().map(|family| family.name().to_owned()).collect();
    let golden = [
        "basalt_agent_deferred_total",
        "basalt_agent_orphans_total",
        "basalt_agent_pass_seconds",
        "basalt_agent_passes_total",
        "basalt_agent_step_failures_total",
        "basalt_agent_steps_total",
        "basalt_backup_failures_total",
        "basalt_backup_last_success_timestamp_seconds",
        "basalt_backup_runs_total",
        "basalt_backup_stored_bytes_total",
        "basalt_backup_verified",
        "basalt_backup_verified_timestamp_seconds",
        "basalt_failover_downtime_seconds",
        "basalt_failover_takeovers_total",
        "basalt_migration_downtime_seconds",
        "basalt_migration_rounds",
        "basalt_network_pass_seconds",
        "basalt_network_passes_total",
        "basalt_network_refusals_total",
        "basalt_network_repairs_total",
        "basalt_network_transactions_total",
        "basalt_scheduler_failures_total",
        "basalt_scheduler_pass_seconds",
        "basalt_scheduler_passes_total",
        "basalt_scheduler_placed_total",
        "basalt_scheduler_refused_total",
        "basalt_standby_age_seconds",
        "basalt_storage_pool_free_bytes",
        "basalt_storage_pool_growth_bytes_per_second",
        "basalt_storage_pool_healthy",
        "basalt_storage_pool_size_bytes",
        "basalt_storage_pool_unknown_volumes",
    ];
    assert_eq!(names, golden);
    pools.remove_pool(&pool);
    assert!(registry.gather().iter().all(|family| !family.name().contains("storage_pool")));
}
