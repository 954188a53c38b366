//! The downtime budget of a migration, which covers the guest's shutdown, the final transfer and the guest's start.

use std::time::Duration;

use basalt_port::Downtime;

use crate::error::Error;

/// Returns the milliseconds left for the final transfer if the total downtime may be `max_downtime_ms`. If the shutdown
/// and start times have not been measured yet, the whole budget is returned. `None` means no limit.
///
/// # Errors
/// The shutdown and start alone exceed the budget.
pub(crate) fn final_transfer_budget(
    max_downtime_ms: Option<u64>,
    measured_downtime: Downtime,
) -> Result<Option<u64>, Error> {
    let (Some(max_downtime_ms), Some(restart_ms)) = (max_downtime_ms, measured_downtime.restart_ms()) else {
        return Ok(max_downtime_ms);
    };
    match max_downtime_ms.saturating_sub(restart_ms) {
        0 => {
            let seconds = Duration::from_millis(restart_ms).as_secs_f64();
            let why = format!("is too short: its last shutdown and start took {seconds:.1} s, so allow more");
            Err(Error::invalid("max_downtime_ms", why))
        }
        remaining_ms => Ok(Some(remaining_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_final_transfer_gets_the_budget_minus_the_restart_time() {
        let known = |stop_ms, start_ms| Downtime { stop_ms, final_transfer_ms: Some(9000), start_ms };
        let restarted = known(Some(1500), Some(300));
        assert_eq!(final_transfer_budget(Some(2000), restarted).unwrap(), Some(200));
        assert_eq!(final_transfer_budget(None, restarted).unwrap(), None);
        assert_eq!(
            final_transfer_budget(Some(2000), known(None, Some(300))).unwrap(),
            Some(2000),
            "it was never stopped"
        );
        let refused = final_transfer_budget(Some(1800), restarted).unwrap_err().to_string();
        assert!(refused.contains("max_downtime_ms") && refused.contains("1.8 s"), "{refused}");
    }
}
