//! Placement of instances, as pure functions of the cluster's state, of the members' heartbeats, and of a request.
//!
//! ```text
//!   instance ---> Request ----------+
//!   view -------> ClusterCapacity --+--> filter: the members that can run the instance, and why each other one cannot
//!   heartbeats -> ClusterCapacity --+        |
//!                                          score: ranks the eligible members; `place` returns the best one
//!                                            |
//!                                          explain: describes the refusal to the user if no member is eligible
//! ```
//!
//! A [`Request`] states what an instance requires of a member. `ClusterCapacity` holds the resources of all members.
//!
//! **Invariants.** No clock, no randomness, no hash order, no I/O: the same inputs give the same answer. A placement
//! passes every filter. A refusal names every member with its reason. Sums over all instances are computed once per
//! call, not once per request, or kept between calls in a [`Ledger`]; within a batch, each placement takes the earlier
//! ones into account.
//!
//! **Failure.** A placement can only fail with a refusal, which means that no member is eligible. The view may be
//! outdated, so the state machine checks each decision again when it applies the command. If that check fails, the
//! caller must plan again.
//!
//! **Out of scope.** Who proposes the decision, when, and what happens after a refusal (see the placement controller in
//! `node/controller`).

pub mod backup_due;
// Computes the times at which a schedule is due.
pub mod calendar;
mod capacity;
pub mod evacuate;
pub mod explain;
pub mod filter;
// Chooses one member for all instances that share storage volumes.
mod group;
// Reads an instance's configuration together with that of its profiles.
mod layers;
// Keeps the sums of the resources that are committed on each member.
mod ledger;
pub mod place;
pub mod rebalance;
pub mod request;
// Checks whether the members have enough spare memory for failover.
mod reserve;
mod score;
// Formats sizes for messages.
mod size;
pub mod snapshot_name;
pub mod snapshot_schedule;
mod standby;
// Chooses the members that take over the instances of a lost member.
mod takeover;

// `forecast` predicts what the evacuation of a member would do to its instances, and `forecast_restore` does the same
// for the end of the evacuation, when the instances return.
pub use evacuate::{
    Destinations, Forecast, GuestEffect, forecast, forecast_restore, give_up_move, next_evacuation_commands,
};
pub use filter::Reason;
pub use ledger::Ledger;
pub use place::{
    Choice, Decision, Unplaceable, check_member, choose_move_target, explained_choice, initial_choice, move_request,
    next_placements, next_placements_with_ledger, only_eligible_member, place,
};
// A `Step` is the move of one instance.
pub use rebalance::{Step, Usage, rebalance};
pub use request::Request;
pub use reserve::memory_shortages;
pub use score::Score;
pub use standby::{Standbys, plan_standbys};
pub use takeover::{choose_successors, successor_candidates_on_shared_storage};
