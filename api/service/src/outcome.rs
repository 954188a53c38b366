//! Results of requests.

use basalt_types::operation::Operation;
use serde_json::{Map, Value};

use crate::error::Error;

/// Result of a change.
pub type Outcome = Result<AcceptedChange, Error>;
/// Result of a request for one object, with its ETag if it can be edited.
pub type ObjectResult<T> = Result<(T, Option<String>), Error>;
/// Result of a request for a list: pairs of an object's URL and the object.
pub type ListResult<T> = Result<Vec<(String, T)>, Error>;
/// Result of an operation: the metadata that it reports to the client on success.
pub type OperationResult = Result<Map<String, Value>, Error>;

/// An accepted change, with warnings for the user.
#[derive(Debug)]
pub struct AcceptedChange {
    pub effect: Effect,
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub enum Effect {
    Completed,
    /// An object was created or renamed, and has this URL.
    Created(String),
    /// The work continues in an operation.
    Started(Box<Operation>),
}

pub fn done() -> Outcome {
    Ok(AcceptedChange { effect: Effect::Completed, warnings: Vec::new() })
}

pub fn created(url: &str) -> Outcome {
    Ok(AcceptedChange { effect: Effect::Created(url.to_owned()), warnings: Vec::new() })
}

pub fn started(operation: &Operation) -> Outcome {
    Ok(AcceptedChange { effect: Effect::Started(Box::new(operation.clone())), warnings: Vec::new() })
}

pub fn with_warnings(outcome: Outcome, warnings: impl IntoIterator<Item = String>) -> Outcome {
    outcome.map(|change| AcceptedChange { warnings: change.warnings.into_iter().chain(warnings).collect(), ..change })
}

pub fn without_etag<T>(object: T) -> ObjectResult<T> {
    Ok((object, None))
}

pub fn with_etag<T>(object: T, tag: &str) -> ObjectResult<T> {
    Ok((object, Some(tag.to_owned())))
}
