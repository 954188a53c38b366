//! Delays login attempts after failures. Each member counts the failures in its own memory, per user name and per
//! client address.
//!
//! An attempt counts as a failure from its start, so concurrent requests get no more attempts than consecutive ones.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use basalt_model::Fingerprint;
use basalt_service::Error;
use basalt_service::token::hash_secret;
use parking_lot::Mutex;

const MAX_DELAY: Duration = Duration::from_secs(15 * 60);
/// Time without a failure after which the count starts again.
const RESET_INTERVAL: Duration = Duration::from_secs(3600);
const MAX_ENTRIES: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum FailureKey {
    /// The hash of a user name. A hash has a fixed size, whereas callers choose the length of a name.
    Name(Fingerprint),
    Address(IpAddr),
}

impl FailureKey {
    /// Returns the number of failures after which delays begin. It is higher for an address, which many users can
    /// share.
    fn threshold(&self) -> u32 {
        match self {
            FailureKey::Name(_) => 5,
            FailureKey::Address(_) => 20,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    last_failure_at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct LoginDelays(Mutex<BTreeMap<FailureKey, Failures>>);

/// An attempt in progress. Dropping it leaves it counted as a failure.
#[derive(Debug)]
pub(crate) struct CountedAttempt<'a> {
    delays: &'a LoginDelays,
    /// The keys of the attempt, starting with the name, each with the time of its previous failure.
    keys: Vec<(FailureKey, Instant)>,
}

impl LoginDelays {
    /// Begins an attempt.
    ///
    /// # Errors
    /// The name or the address must still wait. This does not count as a failure.
    pub(crate) fn begin_attempt(
        &self,
        name: &str,
        address: Option<IpAddr>,
        now: Instant,
    ) -> Result<CountedAttempt<'_>, Error> {
        let keys: Vec<FailureKey> =
            std::iter::once(FailureKey::Name(hash_secret(name))).chain(address.map(address_key)).collect();
        let mut entries = self.0.lock();
        let remaining_delay_of = |key: &FailureKey| {
            let failures = entries.get(key)?;
            // The delay is 1 s at the threshold, and doubles with each further failure. The exponent is limited to 16,
            // so that the shift cannot overflow.
            let delay = Duration::from_secs(1 << failures.count.checked_sub(key.threshold())?.min(16));
            (failures.last_failure_at + delay.min(MAX_DELAY)).checked_duration_since(now).filter(|wait| !wait.is_zero())
        };
        if let Some(wait) = keys.iter().filter_map(remaining_delay_of).max() {
            let seconds = wait.as_millis().div_ceil(1000);
            return Err(Error::TooManyRequests(format!("too many failed attempts: try again in {seconds} s")));
        }
        entries.retain(|_, failures| now < failures.last_failure_at + RESET_INTERVAL);
        while entries.len() >= MAX_ENTRIES {
            // Evict the entry with the fewest failures, so that an attacker who is guessing a user's password cannot
            // clear that user's count with a flood of other names.
            let fewest_failures = entries.iter().min_by_key(|(_, failures)| (failures.count, failures.last_failure_at));
            let Some(key) = fewest_failures.map(|(key, _)| key.clone()) else { break };
            entries.remove(&key);
        }
        let count_failure = |key: FailureKey| {
            let failures = entries.entry(key.clone()).or_insert(Failures { count: 0, last_failure_at: now });
            failures.count = failures.count.saturating_add(1);
            (key, std::mem::replace(&mut failures.last_failure_at, now))
        };
        Ok(CountedAttempt { delays: self, keys: keys.into_iter().map(count_failure).collect() })
    }
}

/// Returns the key of a client address. IPv6 addresses are counted per /64, because one host usually has a whole /64.
fn address_key(address: IpAddr) -> FailureKey {
    FailureKey::Address(match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    })
}

impl CountedAttempt<'_> {
    /// Removes this attempt from the failure counts, but keeps the earlier failures. If a correct password cleared
    /// them, someone who knows the password could guess the second factor (the TOTP code) without delays.
    pub(crate) fn remove_from_failure_counts(&self) {
        let mut entries = self.delays.0.lock();
        for (key, previous_failure_at) in &self.keys {
            if let Some(failures) = entries.get_mut(key) {
                *failures = Failures { count: failures.count.saturating_sub(1), last_failure_at: *previous_failure_at };
            }
        }
    }

    /// Removes this attempt from the failure counts, and clears the failures of the name.
    pub(crate) fn record_success(self) {
        self.remove_from_failure_counts();
        if let Some((name, _)) = self.keys.first() {
            self.delays.0.lock().remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_end_with_a_success() {
        let delays = LoginDelays::default();
        let mut now = Instant::now();
        let mut waits = Vec::new();
        for _ in 0..17 {
            let began = now;
            while delays.begin_attempt("alice", None, now).is_err() {
                now += Duration::from_secs(1);
            }
            waits.push((now - began).as_secs());
        }
        assert_eq!(waits, [0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900]);
        assert!(delays.begin_attempt("bob", None, now).is_ok());
        now += MAX_DELAY;
        delays.begin_attempt("alice", None, now).unwrap().remove_from_failure_counts();
        drop(delays.begin_attempt("alice", None, now).unwrap());
        assert!(delays.begin_attempt("alice", None, now).is_err(), "an attempt that was taken back forgives nothing");
        now += MAX_DELAY;
        delays.begin_attempt("alice", None, now).unwrap().record_success();
        assert!((0..5).all(|_| delays.begin_attempt("alice", None, now).is_ok()));
    }

    #[test]
    fn a_network_is_delayed_whatever_names_it_tries() {
        let delays = LoginDelays::default();
        let now = Instant::now();
        let from =
            |network: &str, n: u32| delays.begin_attempt(&n.to_string(), format!("{network}::{n}").parse().ok(), now);
        assert_eq!((1..30).filter(|n| from("2001:db8:0:1", *n).is_ok()).count(), 20);
        assert!(from("2001:db8:0:2", 1).is_ok());
    }
}
