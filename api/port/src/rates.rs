//! Counters of a guest or a host, and how fast they grow.

use std::time::Duration;

/// Totals since the start of a guest or a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu_ns: u64,
    pub disk_read_bytes: u64,
    pub disk_written_bytes: u64,
    pub network_received_bytes: u64,
    pub network_sent_bytes: u64,
}

/// The rates at which `Counters` grow: `busy_cpus` is the number of CPUs kept busy, and the other fields are in bytes per
/// second.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Rates {
    #[serde(rename = "cpu")]
    pub busy_cpus: f32,
    #[serde(rename = "read")]
    pub disk_read_rate: f32,
    #[serde(rename = "written")]
    pub disk_write_rate: f32,
    #[serde(rename = "received")]
    pub network_receive_rate: f32,
    #[serde(rename = "sent")]
    pub network_send_rate: f32,
}

impl Counters {
    /// Returns the average rates since `earlier`, or `None` if no time has elapsed. A counter that has been reset
    /// yields a rate of zero.
    pub fn rates_since(self, earlier: Counters, elapsed: Duration) -> Option<Rates> {
        let rate = |current_value: u64, earlier_value: u64| {
            current_value.saturating_sub(earlier_value) as f32 / elapsed.as_secs_f32()
        };
        (!elapsed.is_zero()).then(|| Rates {
            busy_cpus: rate(self.cpu_ns, earlier.cpu_ns) / 1e9,
            disk_read_rate: rate(self.disk_read_bytes, earlier.disk_read_bytes),
            disk_write_rate: rate(self.disk_written_bytes, earlier.disk_written_bytes),
            network_receive_rate: rate(self.network_received_bytes, earlier.network_received_bytes),
            network_send_rate: rate(self.network_sent_bytes, earlier.network_sent_bytes),
        })
    }
}
