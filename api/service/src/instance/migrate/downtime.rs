//! How long a running instance may be down while it is moved: for its shutdown, its last changes and its start.

use std::time::Duration;

use basalt_port::Downtime;

use crate::error::Error;

/// Returns how many milliseconds are left for the last changes if the instance may be down for `allowed` in all. As long as
/// nobody knows how long its shutdown and its start take, all of them are.
///
/// # Errors
/// Nothing is left.
pub(crate) fn for_changes(allowed: Option<u64>, known: Downtime) -> Result<Option<u64>, Error> {
    let (Some(allowed), Some(restart)) = (allowed, known.restart_ms()) else { return Ok(allowed) };
    match allowed.saturating_sub(restart) {
        0 => {
            let seconds = Duration::from_millis(restart).as_secs_f64();
            let why = format!("is too short: its last shutdown and start took {seconds:.1} s, so allow more");
            Err(Error::invalid("max_downtime_ms", why))
        }
        left => Ok(Some(left)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_changes_get_what_a_restart_leaves() {
        let known = |stop_ms, start_ms| Downtime { stop_ms, changes_ms: Some(9000), start_ms };
        let restarted = known(Some(1500), Some(300));
        assert_eq!(for_changes(Some(2000), restarted).unwrap(), Some(200));
        assert_eq!(for_changes(None, restarted).unwrap(), None);
        assert_eq!(for_changes(Some(2000), known(None, Some(300))).unwrap(), Some(2000), "it was never stopped");
        let refused = for_changes(Some(1800), restarted).unwrap_err().to_string();
        assert!(refused.contains("max_downtime_ms") && refused.contains("1.8 s"), "{refused}");
    }
}
