//! Metrics of the storage pools of this member.

use basalt_model::PoolName;
use prometheus::{IntGaugeVec, Opts, Registry};

/// Gauges for this member's storage pools, labelled by pool.
#[derive(Debug, Clone)]
pub struct PoolMetrics {
    size: IntGaugeVec,
    free: IntGaugeVec,
    growth: IntGaugeVec,
    healthy: IntGaugeVec,
    unknown_volumes: IntGaugeVec,
}

impl PoolMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A metric of the same name is already registered, which happens if two members in one process share a registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let register_gauge = |name: &str, help: &str| -> prometheus::Result<IntGaugeVec> {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["pool"])?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        Ok(PoolMetrics {
            size: register_gauge("basalt_storage_pool_size_bytes", "Size of the storage pool on this member.")?,
            free: register_gauge("basalt_storage_pool_free_bytes", "Free space of the storage pool on this member.")?,
            growth: register_gauge(
                "basalt_storage_pool_growth_bytes_per_second",
                "Decrease in free space per second over the last few hours.",
            )?,
            healthy: register_gauge(
                "basalt_storage_pool_healthy",
                "1 when the disks of the storage pool have no fault.",
            )?,
            unknown_volumes: register_gauge(
                "basalt_storage_pool_unknown_volumes",
                "Volumes that the cluster does not know about.",
            )?,
        })
    }

    pub fn set_space(&self, pool: &PoolName, free_bytes: u64, total_bytes: u64, growth_bytes_per_second: u64) {
        for (gauge, bytes) in
            [(&self.free, free_bytes), (&self.size, total_bytes), (&self.growth, growth_bytes_per_second)]
        {
            gauge.with_label_values(&[pool.as_str()]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    pub fn set_health(&self, pool: &PoolName, is_healthy: bool, unknown_volume_count: usize) {
        self.healthy.with_label_values(&[pool.as_str()]).set(is_healthy.into());
        self.unknown_volumes
            .with_label_values(&[pool.as_str()])
            .set(i64::try_from(unknown_volume_count).unwrap_or(i64::MAX));
    }

    /// Removes the time series of a pool that this member has closed.
    pub fn remove_pool(&self, pool: &PoolName) {
        for gauge in [&self.size, &self.free, &self.growth, &self.healthy, &self.unknown_volumes] {
            // Ignore the error: the time series does not exist if the pool was never measured.
            let _ = gauge.remove_label_values(&[pool.as_str()]);
        }
    }
}
