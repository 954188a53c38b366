//! Filters for guest interfaces that end at the host itself, without a bridge.
//!
//! They are rules and not sysctls, as a rule holds from the first packet on, and IPv6 has no `rp_filter`.

use basalt_runtime::CommandRunner;

use crate::state::State;
use crate::table::{Table, hooked};
use crate::{Error, IfName};

/// With two underscores, like the table of proxies.
const NAME: &str = "basalt__direct";

/// The kind of an interface without a bridge. The host accepts router advertisements from neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unbridged {
    PointToPoint,
    /// Its guest may send only from the addresses that the host routes to it.
    Routed,
}

pub(crate) async fn ensure(
    runner: &dyn CommandRunner,
    state: &State,
    all: &[(&IfName, Unbridged)],
) -> Result<(), Error> {
    let dropping = |hook: &str, kinds: &[Unbridged], packets: &str| {
        let chosen = all.iter().filter(|(_, kind)| kinds.contains(kind));
        let names: Vec<String> = chosen.map(|(name, _)| format!("\"{name}\"")).collect();
        let rule = (!names.is_empty()).then(|| format!("iifname {{ {} }} {packets} drop", names.join(", ")));
        hooked(hook, &format!("filter hook {hook} priority -300"), rule.as_slice())
    };
    let sources = dropping("prerouting", &[Unbridged::Routed], "fib saddr . iif oif missing");
    let routers = dropping("input", &[Unbridged::PointToPoint, Unbridged::Routed], "icmpv6 type nd-router-advert");
    let chains: Vec<String> = sources.into_iter().chain(routers).collect();
    let of = IfName::new(NAME).expect("the table's name is a valid interface name");
    if !chains.is_empty() {
        state.create()?;
    }
    Table { family: "inet", name: of.to_string(), state, of: &of }.ensure(runner, &chains).await
}
