//! Invariants of the replicated state, which hold after each command. Tests, the simulation and debug builds check
//! them.

use crate::ClusterState;

/// Describes every invariant that `state` violates; empty if there is none.
pub fn check(state: &ClusterState) -> Vec<String> {
    if state.is_initialised() { state.violations() } else { Vec::new() }
}
