//! Reasons for refusing a command.

use basalt_schema::generation::{Expect, Generation};
use serde::{Deserialize, Serialize};

/// Refusal of a command. Every member computes the same refusal, and a refused command leaves the state unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    /// `object_type` is the name of the kind of object, such as `instance`, here and in the next two variants.
    #[error("{object_type} not found: {name}")]
    NotFound {
        #[serde(rename = "what")]
        object_type: String,
        name: String,
    },
    #[error("{object_type} already exists: {name}")]
    AlreadyExists {
        #[serde(rename = "what")]
        object_type: String,
        name: String,
    },
    /// The object has changed since the caller read it (`If-Match`).
    #[error("ETag doesn't match: the {object_type} was changed by somebody else (now at generation {generation})")]
    Changed {
        #[serde(rename = "what")]
        object_type: String,
        generation: Generation,
    },
    /// The object's current state does not allow the command.
    #[error("{0}")]
    Busy(String),
    /// A field is invalid.
    #[error("{field}: {why}")]
    Invalid { field: String, why: String },
    /// An epoch, id or counter in the command is outdated: the proposer must read the state and decide again.
    #[error("{0}")]
    Stale(String),
    /// Not all members support this command yet.
    #[error(
        "needs cluster feature level {required_level}, the cluster is at {current_level}: upgrade all members first"
    )]
    FeatureLevel {
        #[serde(rename = "needs")]
        required_level: u32,
        #[serde(rename = "at")]
        current_level: u32,
    },
    /// The token is unknown, expired, used, or of another kind.
    #[error("the token is not valid: {0}")]
    Token(String),
    /// Another object already has the requested address, or uses the object that is to be removed. The text names that
    /// other object.
    #[error("{0}")]
    Taken(String),
    /// The project would exceed the limit with the configuration key `key`. Used from feature level 11.
    #[error("{key}: {why}")]
    LimitReached { key: String, why: String },
}

pub type Outcome = Result<(), Rejected>;

pub fn not_found(object_type: &str, name: impl ToString) -> Rejected {
    Rejected::NotFound { object_type: object_type.into(), name: name.to_string() }
}

pub fn already_exists(object_type: &str, name: impl ToString) -> Rejected {
    Rejected::AlreadyExists { object_type: object_type.into(), name: name.to_string() }
}

pub fn invalid(field: &str, why: impl ToString) -> Rejected {
    Rejected::Invalid { field: field.into(), why: why.to_string() }
}

/// Compares the expected generation with the current one, for compare-and-set.
pub fn check_generation(object_type: &str, expect: Option<Generation>, current_generation: Generation) -> Outcome {
    match expect {
        Some(generation) if generation != current_generation => {
            Err(Rejected::Changed { object_type: object_type.into(), generation: current_generation })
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
