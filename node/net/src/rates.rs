//! nftables rules that limit the rate of a guest interface. Excess traffic is dropped in both directions, not queued. A
//! queueing discipline would be lost whenever its interface is recreated, whereas nftables rules persist.

use basalt_model::device::Rates;

/// Burst size in bytes: two of the largest packets that a guest can send. The kernel adds one second's worth of
/// traffic to this size. An interface that has been idle can transfer that total at once.
const BURST_BYTES: u64 = 128 << 10;

/// Returns the rules for what the guest sends.
pub(crate) fn egress_rules(rates: Rates) -> impl Iterator<Item = String> {
    // nftables takes a packet priority as a tc class id: the upper and the lower 16 bits, in hexadecimal.
    let priority = rates.priority.map(|class| format!("meta priority set {:04x}:{:04x}", class >> 16, class & 0xffff));
    priority.into_iter().chain(rates.egress.map(drop_above))
}

/// Returns the rule for what the guest receives.
pub(crate) fn ingress_rule(rates: Rates) -> Option<String> {
    rates.ingress.map(drop_above)
}

/// Drops traffic above `rate` bits per second.
fn drop_above(rate: u64) -> String {
    if rate == 0 {
        return "drop".to_owned();
    }
    let bytes = (rate / 8).max(1);
    format!("limit rate over {bytes} bytes/second burst {BURST_BYTES} bytes drop")
}
