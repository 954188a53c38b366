//! Reasons for refusing a command.

use basalt_schema::generation::{Expect, Generation};
use serde::{Deserialize, Serialize};

/// Refusal of a command. It is the same on every replica, and nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    /// `what` is the name of the kind of object, such as `instance`, here and in the next two variants.
    #[error("{what} not found: {name}")]
    NotFound { what: String, name: String },
    #[error("{what} already exists: {name}")]
    AlreadyExists { what: String, name: String },
    /// The object has changed since the caller read it (`If-Match`).
    #[error("ETag doesn't match: the {what} was changed by somebody else (now at generation {generation})")]
    Changed { what: String, generation: Generation },
    /// The object's current state does not allow the command.
    #[error("{0}")]
    Busy(String),
    /// A field is invalid.
    #[error("{field}: {why}")]
    Invalid { field: String, why: String },
    /// The epoch, id or counter is not the current one: the proposer must plan again.
    #[error("{0}")]
    Stale(String),
    /// Not all members support this command yet. `needs` is the required feature level, and `at` the current one.
    #[error("needs cluster feature level {needs}, the cluster is at {at}: upgrade all members first")]
    FeatureLevel { needs: u32, at: u32 },
    /// The token is unknown, expired, used, or of another kind.
    #[error("the token is not valid: {0}")]
    Token(String),
    /// Another object has the address, or uses the object to be removed. The text names it.
    #[error("{0}")]
    Taken(String),
    /// Level 11: the project would exceed the limit with this configuration key.
    #[error("{key}: {why}")]
    LimitReached { key: String, why: String },
}

pub type Outcome = Result<(), Rejected>;

pub fn not_found(object_type: &str, name: impl ToString) -> Rejected {
    Rejected::NotFound { what: object_type.into(), name: name.to_string() }
}

pub fn already_exists(object_type: &str, name: impl ToString) -> Rejected {
    Rejected::AlreadyExists { what: object_type.into(), name: name.to_string() }
}

pub fn invalid(field: &str, why: impl ToString) -> Rejected {
    Rejected::Invalid { field: field.into(), why: why.to_string() }
}

/// Compares the expected generation with the current one, for compare-and-set.
pub fn check_generation(object_type: &str, expect: Option<Generation>, current_generation: Generation) -> Outcome {
    match expect {
        Some(generation) if generation != current_generation => {
            Err(Rejected::Changed { what: object_type.into(), generation: current_generation })
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the new generation of an object, if the stored object is as expected.
pub fn next_generation(
    object_type: &str,
    name: impl ToString,
    current_generation: Option<Generation>,
    expect: Expect,
) -> Result<Generation, Rejected> {
    match (expect, current_generation) {
        (Expect::Absent, Some(_)) => Err(already_exists(object_type, name)),
        (Expect::Present(_), None) => Err(not_found(object_type, name)),
        (Expect::Absent, None) => Ok(Generation(1)),
        (Expect::Present(expect), Some(current_generation)) => {
            check_generation(object_type, expect, current_generation)?;
            Ok(current_generation.next())
        }
    }
}
