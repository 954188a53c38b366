//! Three nodes compared with an Incus cluster of three: changes of an instance through a follower.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::comparison::{Comparison, Side};
use super::daemons::Daemons;
use super::window::{self, Series};
use super::{Report, Target, in_parallel};
use basalt_tests::incus::{self, Incus};
use basalt_tests::testbed::{Options, Testbed};

const CLIENTS: usize = 16;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("three nodes: Basalt and an Incus cluster on the same disk and links");
    if let Some(why) = incus::missing() {
        report.skip("PATCH in three nodes", &why);
        return Ok(());
    }
    let bed = Testbed::cluster(&Options::fake(3))?;
    let follower = bed.follower()?;
    let incus = Incus::cluster(&bed)?;
    let theirs = &incus.members[(incus.leader()? + 1) % 3];
    let comparison = Comparison {
        nodes: &bed.nodes,
        incus: Some(&incus),
        label: incus::label(),
        ours: Side {
            api: follower.api(),
            https: follower.api_address(),
            daemons: Daemons::of(&bed.nodes),
            is_incus: false,
        },
        theirs: Some(Side { api: theirs.api(), https: theirs.https(), daemons: incus.daemons(), is_incus: true }),
    };
    for (side, owner) in [(Some(&comparison.ours), &follower.name), (comparison.theirs.as_ref(), &theirs.name)] {
        let Some(side) = side else { continue };
        comparison.run_only(side.is_incus)?;
        // The instances live on the member that gets the requests: the best case for Incus.
        in_parallel(2, CLIENTS, |n| side.api.create(&format!("k{n}"), "", Some(owner), &Value::Null).map(drop))?;
    }
    for (clients, target) in [(1, 5.0), (CLIENTS, 20.0)] {
        let windows = comparison.in_turn(3, |side| {
            let window = window::patches(&side.api, &side.daemons, clients)?;
            let stored = side.api.get("/1.0/instances/k0")?["config"]["user.n"].as_str().map(str::len);
            ensure!(stored == Some(64), "the last write is missing: {stored:?}");
            Ok(window)
        })?;
        let figure = format!("PATCH through a follower, {clients} client(s)");
        let [ours, theirs] = windows.map(|windows| Series::of(&windows));
        ours.ratio(report, &figure, (&comparison.label, &theirs), Some(Target::AtLeast(target)));
    }
    comparison.run_only(true)
}
