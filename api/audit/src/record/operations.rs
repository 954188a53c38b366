//! Joins the record of an operation's end with the record of the request that started it, on the member that runs the
//! operation. Either record can arrive first.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_types::audit::{Kind, Record};

/// Time after which a finished operation is recorded without a request.
const REQUEST_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests and operation ends that wait for their counterpart, by operation id.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    waiting_requests: BTreeMap<String, Record>,
    /// Each record is stored with the time at which it was added.
    waiting_ends: BTreeMap<String, (Instant, Record)>,
}

impl Operations {
    /// Adds the record of a request. Returns the joined record if the operation has already ended.
    pub(crate) fn add_request(&mut self, request: Record) -> Option<Record> {
        if let Some((_, end_record)) = self.waiting_ends.remove(&request.operation) {
            return Some(operation_record(request, end_record));
        }
        self.waiting_requests.insert(request.operation.clone(), request);
        None
    }

    /// Adds the record of an operation's end. Returns the joined record if the request is already known.
    pub(crate) fn add_end(&mut self, end_record: Record, now: Instant) -> Option<Record> {
        if let Some(request) = self.waiting_requests.remove(&end_record.operation) {
            return Some(operation_record(request, end_record));
        }
        self.waiting_ends.insert(end_record.operation.clone(), (now, end_record));
        None
    }

    /// Removes and returns the records whose counterpart will not arrive. `is_known` tells whether an operation id
    /// still exists.
    pub(crate) fn take_expired(&mut self, now: Instant, is_known: impl Fn(&str) -> bool) -> Vec<Record> {
        let expired_ends = self
            .waiting_ends
            .extract_if(.., |_, (ended_at, _)| *ended_at + REQUEST_WAIT_TIMEOUT <= now)
            .map(|(_, (_, end_record))| end_record);
        let orphaned_requests = self.waiting_requests.extract_if(.., |id, _| !is_known(id));
        expired_ends
            .chain(
                orphaned_requests
                    .map(|(_, request)| unfinished_record(request, "the result of the operation is unknown")),
            )
            .collect()
    }

    /// Returns all records, at shutdown.
    pub(crate) fn take_all(&mut self) -> Vec<Record> {
        let Operations { waiting_requests, waiting_ends } = std::mem::take(self);
        let unfinished_records = waiting_requests
            .into_values()
            .map(|request| unfinished_record(request, "the member stopped before the end"));
        waiting_ends.into_values().map(|(_, end_record)| end_record).chain(unfinished_records).collect()
    }
}

/// Joins the two records. `limit` is the project limit that made the operation fail, if any. `keys`, the names of the
/// changed configuration keys, is left empty.
fn operation_record(request: Record, end_record: Record) -> Record {
    let Record { time, status, error, limit, .. } = end_record;
    Record { kind: Kind::Operation, time, status, error, limit, keys: Vec::new(), ..request }
}

fn unfinished_record(request: Record, why: &str) -> Record {
    operation_record(request, Record { error: why.into(), ..Record::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: &str) -> Record {
        Record { operation: id.into(), identity: "local/alice".into(), status: 202, ..Record::default() }
    }

    fn end(id: &str) -> Record {
        Record { kind: Kind::Operation, operation: id.into(), status: 400, ..Record::default() }
    }

    #[test]
    fn an_end_has_its_caller_in_either_order() {
        let mut operations = Operations::default();
        let now = Instant::now();
        let whole = |id| Some(Record { identity: "local/alice".into(), ..end(id) });
        assert_eq!((operations.add_request(request("a")), operations.add_end(end("a"), now)), (None, whole("a")));
        assert_eq!((operations.add_end(end("b"), now), operations.add_request(request("b"))), (None, whole("b")));
        assert_eq!(operations.take_all(), []);
    }

    #[test]
    fn records_without_a_counterpart_expire() {
        let mut operations = Operations::default();
        let now = Instant::now();
        operations.add_end(end("scheduled"), now);
        operations.add_request(request("forgotten"));
        operations.add_request(request("running"));
        assert_eq!(operations.take_expired(now, |_| true), []);
        let ids = |records: Vec<Record>| records.into_iter().map(|record| record.operation).collect::<Vec<_>>();
        assert_eq!(
            ids(operations.take_expired(now + REQUEST_WAIT_TIMEOUT, |id| id == "running")),
            ["scheduled", "forgotten"]
        );
        assert_eq!(ids(operations.take_all()), ["running"]);
    }
}
