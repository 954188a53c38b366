//! Progress and speed of transfers, as text that clients display unchanged.

use std::time::Duration;

/// Formats the progress and speed of a transfer: `rootfs: 42% (3.40MB/s)`. Without a total, it shows the transferred
/// bytes instead of a percentage.
pub fn progress_text(label: &str, done_bytes: u64, total_bytes: Option<u64>, elapsed: Duration) -> String {
    let rate = format_bytes(done_bytes as f64 / elapsed.as_secs_f64().max(0.001));
    match total_bytes {
        Some(total_bytes) => {
            format!("{label}: {}% ({rate}/s)", (done_bytes.saturating_mul(100) / total_bytes.max(1)).min(100))
        }
        None => format!("{label}: {} ({rate}/s)", format_bytes(done_bytes as f64)),
    }
}

/// Estimates the remaining time at the current rate; `None` if there is no estimate yet.
pub fn time_left_text(done_bytes: u64, total_bytes: u64, elapsed: Duration) -> Option<String> {
    if done_bytes == 0 || total_bytes == 0 {
        return None;
    }
    let seconds = elapsed.as_secs_f64() * total_bytes.saturating_sub(done_bytes) as f64 / done_bytes as f64;
    let seconds = Duration::try_from_secs_f64(seconds).ok()?.as_secs();
    Some(match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s left"),
        (0, minutes, seconds) => format!("{minutes}m{seconds:02}s left"),
        (hours, minutes, _) => format!("{hours}h{minutes:02}m left"),
    })
}

/// Formats a number of bytes: `3.40MB`.
pub fn format_bytes(bytes: f64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB"];
    let mut value = bytes;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    format!("{value:.2}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn progress_shows_percentage_and_speed() {
        assert_eq!(progress_text("rootfs", 1_230_000, Some(12_300_000), SECOND), "rootfs: 10% (1.23MB/s)");
        assert_eq!(progress_text("rootfs", 999, None, SECOND), "rootfs: 999.00B (999.00B/s)");
        assert_eq!(progress_text("rootfs", 20, Some(10), SECOND), "rootfs: 100% (20.00B/s)");
    }

    #[test]
    fn remaining_time_is_estimated() {
        let rest = |total| time_left_text(10, total, SECOND).unwrap();
        assert_eq!([rest(10), rest(130), rest(750), rest(40_000)], ["0s left", "12s left", "1m14s left", "1h06m left"]);
        assert_eq!((time_left_text(0, 10, SECOND), time_left_text(10, 0, SECOND)), (None, None));
    }
}
