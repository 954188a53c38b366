//! The caller's side of an OVSDB request: queues the request and waits for its reply, under one deadline. The link, the
//! session's current connection to a server, takes requests from the queue and sends them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Session;
use crate::ovsdb::op::{OpResult, Operation, Reply};
use crate::{Error, Refusal};

/// A request in the queue, which waits for a link to send it.
#[derive(Debug)]
pub(super) struct Request {
    /// The JSON-RPC message without its start, `{"id":N,`, which the link adds.
    pub(super) body: Vec<u8>,
    /// A session numbers its successive links. The request may be sent only over the link with this number, or over any
    /// link if this is `None`.
    pub(super) link_number: Option<u64>,
    pub(super) state: RequestState,
    pub(super) reply: oneshot::Sender<Outcome>,
}

/// The result of a request.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The JSON text of the reply's result, or of its error.
    Answered(Result<Bytes, Bytes>),
    /// The request was not sent, for this reason.
    NotSent(String),
    /// The request was sent, but no reply arrived, for this reason.
    Lost(String),
}

const QUEUED: u8 = 0;
const TAKEN: u8 = 1;
const CANCELLED: u8 = 2;

/// Decides a race: either the link takes the request, or the caller cancels it. So after its deadline the caller knows
/// whether the request was sent.
#[derive(Debug, Clone)]
pub(super) struct RequestState(Arc<AtomicU8>);

impl RequestState {
    pub(super) fn new() -> Self {
        RequestState(Arc::new(AtomicU8::new(QUEUED)))
    }

    /// Called by the link: true if the request should be sent.
    pub(super) fn try_take(&self) -> bool {
        self.move_to(TAKEN)
    }

    /// Called by the caller: true if the request will never be sent.
    fn try_cancel(&self) -> bool {
        self.move_to(CANCELLED)
    }

    fn move_to(&self, new_state: u8) -> bool {
        self.0.compare_exchange(QUEUED, new_state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Cancels a request that is still queued when its caller is dropped.
struct CancelOnDrop(RequestState);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.try_cancel();
    }
}

impl Session {
    /// Runs the operations as one transaction. With `link_number`, only the link with that number may send it.
    pub(super) async fn call(
        &self,
        link_number: Option<u64>,
        operations: &[Operation],
    ) -> Result<Vec<OpResult>, Error> {
        let body = encode_transaction(self.database(), operations)
            .map_err(|e| Error::invalid("transaction", e.to_string()))?;
        let (sender, reply) = oneshot::channel();
        let state = RequestState::new();
        let cancel_guard = CancelOnDrop(state.clone());
        let request = Request { body, link_number, state, reply: sender };
        let deadline = self.inner.shared.options.request_timeout;
        let outcome = match timeout(deadline, send_and_wait(&self.inner.queue, request, reply)).await {
            Ok(outcome) => outcome,
            Err(_) if cancel_guard.0.try_cancel() => Outcome::NotSent(self.no_link_message(deadline)),
            Err(_) => Outcome::Lost(format!("no reply within {deadline:?}")),
        };
        match outcome {
            Outcome::Answered(Ok(result)) => self.parse_results(&result, operations),
            Outcome::Answered(Err(error)) => Err(self.request_error(&error)),
            Outcome::NotSent(reason) => Err(self.not_sent_error(&reason)),
            Outcome::Lost(reason) => Err(self.unknown_outcome_error(reason)),
        }
    }

    fn parse_results(&self, result: &[u8], operations: &[Operation]) -> Result<Vec<OpResult>, Error> {
        let replies: Vec<Option<Reply>> = serde_json::from_slice(result)
            .map_err(|e| self.unknown_outcome_error(format!("cannot parse its reply: {e}")))?;
        let mut results = Vec::with_capacity(operations.len());
        for (index, reply) in replies.into_iter().enumerate() {
            match reply {
                Some(Reply { error: Some(error), details, .. }) => {
                    // An error after the last operation is about the whole transaction.
                    let operation = operations.get(index);
                    return Err(self.refusal_error(Refusal {
                        operation_index: operation.map(|_| index),
                        operation_description: operation
                            .map_or_else(|| "the transaction".to_owned(), describe_operation),
                        error,
                        details: details.unwrap_or_default(),
                    }));
                }
                Some(reply) => results.push(reply.into_result()),
                None => return Err(self.unknown_outcome_error("an operation has no result")),
            }
        }
        if results.len() == operations.len() {
            Ok(results)
        } else {
            Err(self.unknown_outcome_error(format!("{} results of {} operations", results.len(), operations.len())))
        }
    }

    /// Converts an error of the request as a whole. Nothing was executed, unless the server canceled the request
    /// midway.
    fn request_error(&self, error: &[u8]) -> Error {
        let refusal = parse_refusal(error);
        if refusal.error == "canceled" {
            self.unknown_outcome_error("the server canceled the request")
        } else {
            self.refusal_error(refusal)
        }
    }
}

async fn send_and_wait(queue: &mpsc::Sender<Request>, request: Request, reply: oneshot::Receiver<Outcome>) -> Outcome {
    if queue.send(request).await.is_err() {
        return Outcome::NotSent("the session has ended".into());
    }
    reply.await.unwrap_or_else(|_| Outcome::Lost("the session has ended".into()))
}

/// Encodes a transaction for `Request::body`, as `"method":"transact","params":[DATABASE,OPERATION,..]}`.
fn encode_transaction(database: &str, operations: &[Operation]) -> serde_json::Result<Vec<u8>> {
    const ESTIMATED_PART_BYTES: usize = 128;
    let mut body = Vec::with_capacity((1 + operations.len()) * ESTIMATED_PART_BYTES);
    body.extend_from_slice(b"\"method\":\"transact\",\"params\":[");
    serde_json::to_writer(&mut body, database)?;
    for operation in operations {
        body.push(b',');
        serde_json::to_writer(&mut body, operation)?;
    }
    body.extend_from_slice(b"]}");
    Ok(body)
}

fn describe_operation(operation: &Operation) -> String {
    match operation.table() {
        Some(table) => format!("{} {table}", operation.name()),
        None => operation.name().to_owned(),
    }
}

/// Parses an error, which is either an object or a string.
pub(super) fn parse_refusal(error: &[u8]) -> Refusal {
    #[derive(Deserialize)]
    struct ErrorObject {
        error: String,
        details: Option<String>,
    }
    if let Ok(object) = serde_json::from_slice::<ErrorObject>(error) {
        return Refusal { error: object.error, details: object.details.unwrap_or_default(), ..Refusal::default() };
    }
    let text = serde_json::from_slice::<String>(error).unwrap_or_else(|_| String::from_utf8_lossy(error).into_owned());
    Refusal { error: text, ..Refusal::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_either_sent_or_cancelled() {
        let state = RequestState::new();
        assert!(state.try_take() && !state.try_cancel());
        let state = RequestState::new();
        drop(CancelOnDrop(state.clone()));
        assert!(!state.try_take());
    }

    #[test]
    fn errors_have_two_forms() {
        let object = parse_refusal(br#"{"error":"unknown database","details":"no X"}"#);
        assert_eq!((object.error.as_str(), object.details.as_str()), ("unknown database", "no X"));
        assert_eq!(parse_refusal(b"\"unknown method\"").error, "unknown method");
        assert_eq!(parse_refusal(b"[1]").error, "[1]");
    }
}
