//! Invariants that hold after every apply. Checked by tests, by the simulation and by debug builds.

use crate::ClusterState;

/// Describes every invariant that `state` violates; empty if there is none.
pub fn check(state: &ClusterState) -> Vec<String> {
    if state.is_initialised() { state.violations() } else { Vec::new() }
}
