//! Counters of a guest or a host, and how fast they grow.

use std::time::Duration;

/// Totals since the start of a guest or a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu_ns: u64,
    /// Bytes from and to disks.
    pub read: u64,
    pub written: u64,
    /// Bytes from and to networks.
    pub received: u64,
    pub sent: u64,
}

/// The rates at which `Counters` grow: `cpu` is the number of CPUs kept busy, and the other fields are in bytes per
/// second.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Rates {
    pub cpu: f32,
    pub read: f32,
    pub written: f32,
    pub received: f32,
    pub sent: f32,
}

impl Counters {
    /// Returns the average rates since `earlier`. A counter that has been reset yields a rate of zero.
    pub fn rates_since(self, earlier: Counters, elapsed: Duration) -> Option<Rates> {
        let rate = |current_value: u64, earlier_value: u64| {
            current_value.saturating_sub(earlier_value) as f32 / elapsed.as_secs_f32()
        };
        (!elapsed.is_zero()).then(|| Rates {
            cpu: rate(self.cpu_ns, earlier.cpu_ns) / 1e9,
            read: rate(self.read, earlier.read),
            written: rate(self.written, earlier.written),
            received: rate(self.received, earlier.received),
            sent: rate(self.sent, earlier.sent),
        })
    }
}
