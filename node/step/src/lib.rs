//! Results of steps (the operations that an agent performs on its host), and how their errors are reported to users.
//!
//! ```text
//!   errors of storage, engines  --> StepError --+--> Pass: the result of a pass, such as "retry later"
//!   and the cluster                             +--> port_error: the error that a port returns to the API
//!                                               '--> user_error: the message for users, without host paths
//! ```
//!
//! **Purpose.** The agent, live migration, volume transfers and storage pools share these types, so that they all
//! classify errors in the same way.
//!
//! **Invariants.** Text for users contains no command line and no path of the host. The member's log has the full text.

mod error;
mod pass;
pub mod port_error;
pub mod user_error;

pub use error::StepError;
pub use pass::Pass;
