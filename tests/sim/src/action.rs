//! The random actions of the simulation: each of them is small, and some are more likely than others.

use rand::RngExt;

use super::world::World;
use super::{agent, client, consensus, controller, fault};

type Action = fn(&mut World) -> Result<(), String>;

const ACTIONS: [(u32, Action); 23] = [
    (400, agent::random),
    (240, consensus::apply_some),
    (240, consensus::deliver),
    (160, consensus::respond),
    (140, client::random),
    (60, controller::placement),
    (30, controller::health),
    (50, consensus::elect),
    (40, consensus::membership::reconcile),
    (25, consensus::commit_abandoned),
    (40, fault::restart_agent),
    (20, consensus::snapshot),
    (12, fault::guest_exit),
    (10, fault::kill_agent),
    (10, fault::heal_partitions),
    (8, fault::wrong_epoch),
    (6, fault::partition),
    (5, fault::leftover_guest),
    (3, fault::reboot),
    (2, fault::power_cut),
    (3, fault::hang_disk),
    (3, client::join),
    (1, fault::lose_host),
];

/// Runs one random action.
pub(super) fn random(world: &mut World) -> Result<(), String> {
    let total: u32 = ACTIONS.iter().map(|(weight, _)| weight).sum();
    let mut drawn = world.rng.random_range(0..total);
    for (weight, action) in ACTIONS {
        if drawn < weight {
            return action(world);
        }
        drawn -= weight;
    }
    Ok(())
}
