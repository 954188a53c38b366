//! Joins the end of an operation with the request that started it, on the member that runs it. Either can come first.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_types::audit::{Kind, Record};

/// Time after which a finished operation is recorded without a request.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests and operation ends that wait for their counterpart, by operation id.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    waiting_requests: BTreeMap<String, Record>,
    waiting_ends: BTreeMap<String, (Instant, Record)>,
}

impl Operations {
    /// Returns the record of the end, if the operation has ended already.
    pub(crate) fn add_request(&mut self, request: Record) -> Option<Record> {
        if let Some((_, end)) = self.waiting_ends.remove(&request.operation) {
            return Some(operation_record(request, end));
        }
        self.waiting_requests.insert(request.operation.clone(), request);
        None
    }

    /// Returns the record of the end, if the request is known already.
    pub(crate) fn add_end(&mut self, end: Record, now: Instant) -> Option<Record> {
        if let Some(request) = self.waiting_requests.remove(&end.operation) {
            return Some(operation_record(request, end));
        }
        self.waiting_ends.insert(end.operation.clone(), (now, end));
        None
    }

    /// Returns the records whose counterpart will not come.
    pub(crate) fn take_expired(&mut self, now: Instant, is_known: impl Fn(&str) -> bool) -> Vec<Record> {
        let ends =
            self.waiting_ends.extract_if(.., |_, (at, _)| *at + UNCLAIMED_TIMEOUT <= now).map(|(_, (_, end))| end);
        let forgotten = self.waiting_requests.extract_if(.., |id, _| !is_known(id));
        ends.chain(forgotten.map(|(_, request)| unfinished_record(request, "the result of the operation is unknown")))
            .collect()
    }

    /// Returns all records, at shutdown.
    pub(crate) fn take_all(&mut self) -> Vec<Record> {
        let Operations { waiting_requests: started, waiting_ends: ended } = std::mem::take(self);
        let stopped =
            started.into_values().map(|request| unfinished_record(request, "the member stopped before the end"));
        ended.into_values().map(|(_, end)| end).chain(stopped).collect()
    }
}

fn operation_record(request: Record, end: Record) -> Record {
    let Record { time, status, error, .. } = end;
    Record { kind: Kind::Operation, time, status, error, keys: Vec::new(), ..request }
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
    fn no_half_waits_for_ever() {
        let mut operations = Operations::default();
        let now = Instant::now();
        operations.add_end(end("scheduled"), now);
        operations.add_request(request("forgotten"));
        operations.add_request(request("running"));
        assert_eq!(operations.take_expired(now, |_| true), []);
        let ids = |records: Vec<Record>| records.into_iter().map(|record| record.operation).collect::<Vec<_>>();
        assert_eq!(
            ids(operations.take_expired(now + UNCLAIMED_TIMEOUT, |id| id == "running")),
            ["scheduled", "forgotten"]
        );
        assert_eq!(ids(operations.take_all()), ["running"]);
    }
}
