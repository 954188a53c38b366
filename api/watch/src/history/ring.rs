//! A ring buffer of usage points at a fixed interval. Slot `n` is the interval that begins `n * step_secs` seconds
//! after 1970. All times are in seconds since 1970.

use std::ops::RangeInclusive;

/// The usage in one interval: CPU, peak CPU, bytes of memory, bytes of disk used, and bytes per second read, written,
/// received and sent. NaN marks a missing value.
pub(super) type Point = [f32; 8];

const GAP: Point = [f32::NAN; 8];
/// The column of a point that has the peak CPU usage. When points are combined, this column gets the maximum, and the
/// other columns get the mean.
const PEAK_COLUMN: usize = 1;

#[derive(Debug, Clone)]
pub(super) struct Ring {
    pub(super) step_secs: u64,
    newest_slot: u64,
    points: Vec<Point>,
}

impl Ring {
    pub(super) fn new(step_secs: u64, slots: usize) -> Self {
        Ring { step_secs, newest_slot: 0, points: vec![GAP; slots] }
    }

    fn slot_count(&self) -> u64 {
        self.points.len() as u64
    }

    fn index(&self, slot: u64) -> usize {
        usize::try_from(slot % self.slot_count()).unwrap_or_default()
    }

    fn stored_slots(&self) -> RangeInclusive<u64> {
        self.newest_slot.saturating_sub(self.slot_count() - 1)..=self.newest_slot
    }

    /// Whether all points are too old for a ring that ends at `now`.
    pub(super) fn has_expired(&self, now: u64) -> bool {
        self.newest_slot.saturating_add(self.slot_count()) <= now / self.step_secs
    }

    pub(super) fn get(&self, slot: u64) -> Point {
        if self.stored_slots().contains(&slot) { self.points[self.index(slot)] } else { GAP }
    }

    /// Sets the point that covers `time`. Slots that were skipped become gaps.
    pub(super) fn put(&mut self, time: u64, point: Point) {
        let slot = time / self.step_secs;
        // Clear the ring if all its points have expired, or if `time` is before its oldest slot. Without the second
        // condition, a ring that was written while the clock was far ahead would accept no more points.
        if slot < *self.stored_slots().start() || self.has_expired(time) {
            self.points.fill(GAP);
            self.newest_slot = slot;
        }
        while self.newest_slot < slot {
            self.newest_slot += 1;
            let skipped_index = self.index(self.newest_slot);
            self.points[skipped_index] = GAP;
        }
        let slot_index = self.index(slot);
        self.points[slot_index] = point;
    }

    /// Combines all points of an interval into one point. The interval contains `time`, is `interval_secs` seconds
    /// long, and begins at a multiple of its length.
    pub(super) fn combine_interval(&self, time: u64, interval_secs: u64) -> Point {
        let first_slot = time / interval_secs * interval_secs / self.step_secs;
        std::array::from_fn(|column| {
            let values = (first_slot..first_slot + interval_secs / self.step_secs)
                .map(|slot| self.get(slot)[column])
                .filter(|v| v.is_finite());
            match column {
                PEAK_COLUMN => values.fold(f32::NAN, f32::max),
                _ => {
                    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
                    if count > 0.0 { sum / count } else { f32::NAN }
                }
            }
        })
    }

    /// Fills the gaps up to `now` with the points of another ring that has the same step and number of slots.
    pub(super) fn fill_gaps_from(&mut self, other: &Ring, now: u64) {
        let is_gap = |point: Point| point.iter().all(|value| value.is_nan());
        for slot in other.stored_slots().take_while(|slot| *slot <= now / other.step_secs) {
            if slot >= *self.stored_slots().start() && is_gap(self.get(slot)) && !is_gap(other.get(slot)) {
                self.put(slot * self.step_secs, other.get(slot));
            }
        }
    }

    /// Appends the newest slot and all points, in little-endian order.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.newest_slot.to_le_bytes());
        bytes.extend(self.points.as_flattened().iter().flat_map(|value| value.to_le_bytes()));
    }

    /// Replaces the content with what [`Ring::encode`] has written, and returns the bytes after it.
    pub(super) fn decode<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (head, rest) = bytes.split_first_chunk::<8>()?;
        let (points, rest) = rest.split_at_checked(size_of_val(&self.points[..]))?;
        self.newest_slot = u64::from_le_bytes(*head);
        for (value, bytes) in self.points.as_flattened_mut().iter_mut().zip(points.as_chunks::<4>().0) {
            *value = f32::from_le_bytes(*bytes);
        }
        Some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpu(ring: &Ring, slots: RangeInclusive<u64>) -> Vec<Option<f32>> {
        slots.map(|slot| Some(ring.get(slot)[0]).filter(|value| value.is_finite())).collect()
    }

    #[test]
    fn gaps_stay_gaps_when_the_ring_wraps() {
        let mut ring = Ring::new(10, 4);
        for (time, value) in [(1000, 1.0), (1010, 2.0), (1020, 3.0), (1030, 4.0), (1055, 6.0)] {
            ring.put(time, [value; 8]);
        }
        assert_eq!(cpu(&ring, 101..=106), [None, Some(3.0), Some(4.0), None, Some(6.0), None]);
        assert_eq!(ring.combine_interval(1020, 60)[..2], [13.0 / 3.0, 6.0]);
        assert!(ring.combine_interval(2000, 60).iter().all(|value| value.is_nan()));
    }

    #[test]
    fn a_ring_survives_a_clock_that_was_wrong() {
        let mut ring = Ring::new(10, 4);
        ring.put(u64::MAX, [9.0; 8]);
        ring.put(1010, [1.0; 8]);
        ring.put(1000, [2.0; 8]);
        assert_eq!(cpu(&ring, 99..=102), [None, Some(2.0), Some(1.0), None]);
    }
}
