//! Combines repeated refused requests into summary records. Such requests cost their caller nothing, and would
//! otherwise displace all other records. A caller is trusted if it has authenticated, other than by a metrics
//! certificate.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use basalt_types::audit::{Kind, Record, Role};

/// Maximum number of sources (addresses or identities) that are counted separately per minute. Untrusted and trusted
/// callers each have a limit of their own. Further sources share one summary.
const MAX_SOURCES: usize = 100;
/// Number of refusals per source and minute that are recorded individually.
const MAX_INDIVIDUAL_UNTRUSTED: u64 = 3;
const MAX_INDIVIDUAL_TRUSTED: u64 = 60;

#[derive(Debug, Default)]
struct SourceCounter {
    request_count: u64,
    summary: Option<Record>,
}

/// Counters of the requests in the current minute. The keys are the source (an address or an identity) and whether the
/// requests failed.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    untrusted: BTreeMap<(String, bool), SourceCounter>,
    trusted: BTreeMap<(String, bool), SourceCounter>,
}

impl Refusals {
    /// Counts a request. Returns its record if that is to be written individually, or `None` if it went into a summary.
    pub(crate) fn add(&mut self, record: Record, is_trusted: bool) -> Option<Record> {
        // The status is 0 if the client left before the response.
        let has_failed = record.status == 0 || record.status >= 400 || !record.error.is_empty();
        // An untrusted caller can log in or create an object only with a secret, such as a password or a token, so
        // these requests are always recorded. Its other requests are summarised even if they succeed, because anyone
        // can repeat them: downloads of public images, and POST requests that create nothing (status 200).
        let has_proved_secret =
            !has_failed && (record.kind == Kind::Login || record.verb == "POST" && record.status != 200);
        let (sources, source, max_individual) = match record.status {
            401 | 403 | 429 if is_trusted => (&mut self.trusted, record.identity.clone(), MAX_INDIVIDUAL_TRUSTED),
            _ if is_trusted || has_proved_secret => return Some(record),
            _ => (&mut self.untrusted, source_of_address(&record.address), MAX_INDIVIDUAL_UNTRUSTED),
        };
        let key = (source, has_failed);
        let key =
            if sources.len() < MAX_SOURCES || sources.contains_key(&key) { key } else { (String::new(), has_failed) };
        let source = sources.entry(key).or_default();
        source.request_count += 1;
        if source.request_count <= max_individual {
            return Some(record);
        }
        let summary = source.summary.get_or_insert_with(|| Record { count: 0, time: String::new(), ..record.clone() });
        clear_differing_fields(summary, &record);
        summary.count += 1;
        None
    }

    /// Returns the summary records, and resets the counters for the next minute.
    pub(crate) fn take_summaries(&mut self) -> Vec<Record> {
        let Refusals { untrusted, trusted } = std::mem::take(self);
        untrusted.into_values().chain(trusted.into_values()).filter_map(|source| source.summary).collect()
    }
}

/// Returns the source that an address counts as. IPv6 is grouped by /64, in which a host can choose any address.
fn source_of_address(address: &str) -> String {
    match address.parse() {
        Ok(IpAddr::V6(address)) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).to_string(),
        Ok(IpAddr::V4(_)) | Err(_) => address.to_owned(),
    }
}

/// Clears the fields of `summary` that differ in `record`.
fn clear_differing_fields(summary: &mut Record, record: &Record) {
    macro_rules! clear {
        ($($field:ident),*) => {$(
            if summary.$field != record.$field {
                summary.$field.clear();
            }
        )*};
    }
    clear!(identity, name, owner, owner_name, method, address, verb, route, project, object, keys, program, error);
    if summary.role != record.role {
        // `Outsider` is a caller without access to the project. Tenants do not see the records of such callers.
        summary.role = Some(Role::Outsider);
    }
    if summary.kind != record.kind {
        summary.kind = Kind::Request;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(address: &str, object: &str) -> Record {
        Record { address: address.into(), object: object.into(), verb: "GET".into(), status: 403, ..Record::default() }
    }

    #[test]
    fn a_summary_keeps_the_fields_that_its_refusals_have_in_common() {
        let mut refusals = Refusals::default();
        let individual_records = (0..10).filter_map(|n| refusals.add(refused("192.0.2.1", &n.to_string()), false));
        assert_eq!(individual_records.count(), 3);
        let with_token = Record { status: 201, verb: "POST".into(), ..refused("192.0.2.1", "") };
        assert!((0..10).all(|_| refusals.add(with_token.clone(), false).is_some()));
        assert_eq!(refusals.take_summaries(), [Record { count: 7, ..refused("192.0.2.1", "") }]);
        assert!(refusals.add(refused("192.0.2.1", ""), false).is_some(), "a new minute has begun");
    }

    #[test]
    fn many_addresses_take_bounded_memory_and_are_all_counted() {
        for (prefix, sources) in [("2001:db8::", 1), ("2001:db8:", MAX_SOURCES + 1)] {
            let mut refusals = Refusals::default();
            let address = |n: u64| if sources == 1 { format!("{prefix}{n:x}") } else { format!("{prefix}{n:x}::1") };
            let individual_count =
                (0..5000).filter_map(|n| refusals.add(refused(&address(n), ""), false)).count() as u64;
            assert_eq!(refusals.untrusted.len(), sources);
            assert!(refusals.add(refused("192.0.2.1", ""), true).is_some(), "trusted callers are counted separately");
            assert_eq!(individual_count + refusals.take_summaries().iter().map(|sum| sum.count).sum::<u64>(), 5000);
        }
    }
}
