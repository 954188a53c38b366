//! Requests about groups, identities and logins, in the style of `basalt_service`: one function per request, no HTTP.
//!
//! ```text
//!   basalt_api --Call, typed request--> group, identity, ... --> commands of `basalt_model::access`
//! ```
//!
//! **Invariants.** No caller can grant rights that it does not have: see [`reach`].
//!
//! **Failure.** A request that is interrupted grants nothing, or all that it was to grant.

mod authenticator;
pub mod group;
pub mod identity;
// One-time links that log a user in, or let a user choose a password.
pub mod link;
// Local users, who log in with a password.
pub mod local;
pub mod login;
mod name;
pub mod oidc;
pub mod permission;
pub mod provider_group;
mod random;
// Decides which groups and identities a caller may manage.
pub mod reach;
pub mod token;

pub use authenticator::Authenticator;
