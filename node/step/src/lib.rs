//! Results of steps (the operations that an agent performs on its host), and how their errors are reported to users.
//!
//! ```text
//!   storage, driver, cluster --> StepError --+--> Pass: the task retries, or reports the failure
//!                                            +--> port_error: the response to a request
//!                                            '--> user_error: the text, without the paths of the host
//! ```
//!
//! **Purpose.** The agent, live migration, transfers and pools classify errors in the same way.
//!
//! **Invariants.** Text for users contains no command line and no path of the host. The member's log has the full text.

mod error;
mod pass;
pub mod port_error;
pub mod user_error;

pub use error::StepError;
pub use pass::Pass;
