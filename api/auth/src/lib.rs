//! Requests about groups, identities and logins, in the style of `basalt_service`: one function per request, no HTTP.
//!
//! ```text
//!   basalt_api --Call, typed request--> group, identity, ... --> commands of `basalt_model::access`
//! ```
//!
//! **Invariants.** No caller can grant rights that it does not have: see [`reach`].
//!
//! **Failure.** Grants are atomic: an interrupted request grants either all of the requested rights, or none.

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
// Maps the groups of an OpenID Connect provider to the cluster's groups.
pub mod provider_group;
mod random;
// Decides which groups and identities a caller may manage.
pub mod reach;
pub mod token;

pub use authenticator::Authenticator;
