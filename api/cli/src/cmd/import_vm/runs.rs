//! The ranges of a disk that hold data. The rest is zeros, which are not sent.

use std::ops::Range;

/// Granularity of the parts.
pub(super) const GRAIN: u64 = 64 << 10;
/// Maximum number of parts. Members refuse files with more than 65,536.
const MAX_PARTS: usize = 16 << 10;

/// The parts of a disk that hold data, in order and apart from each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Runs {
    /// Size of the disk in bytes.
    pub(super) size: u64,
    pub(super) all: Vec<Range<u64>>,
    grain: u64,
}

impl Runs {
    pub(super) fn new(size: u64) -> Self {
        Self { size, all: Vec::new(), grain: GRAIN }
    }

    /// Adds a part that does not begin before the last one. If there are too many, small gaps between them count as data.
    pub(super) fn add(&mut self, part: Range<u64>) {
        self.join(part);
        while self.all.len() > MAX_PARTS {
            self.grain *= 2;
            for part in std::mem::take(&mut self.all) {
                self.join(part);
            }
        }
    }

    fn join(&mut self, part: Range<u64>) {
        let start = part.start - part.start % self.grain;
        let end = part.end.next_multiple_of(self.grain).min(self.size);
        match self.all.last_mut() {
            Some(last) if start <= last.end => last.end = last.end.max(end),
            _ if start < end => self.all.push(start..end),
            _ => {}
        }
    }

    /// Number of bytes in all parts.
    pub(super) fn bytes(&self) -> u64 {
        self.all.iter().map(|part| part.end - part.start).sum()
    }

    /// Cuts the parts into pieces of at most `max_size` bytes.
    pub(super) fn pieces(&self, max_size: u64) -> impl Iterator<Item = Range<u64>> {
        let cut = move |part: &Range<u64>| {
            let end = part.end;
            let next = move |start: &u64| Some(start + max_size).filter(|start| *start < end);
            std::iter::successors(Some(part.start), next).map(move |start| start..end.min(start + max_size))
        };
        self.all.iter().flat_map(cut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_parts_are_joined() {
        let mut runs = Runs::new(10 * GRAIN + 5);
        for part in
            [10..20, GRAIN - 1..GRAIN, GRAIN + 1..GRAIN + 2, 5 * GRAIN..6 * GRAIN, 10 * GRAIN + 1..10 * GRAIN + 5]
        {
            runs.add(part);
        }
        assert_eq!(runs.all, [0..2 * GRAIN, 5 * GRAIN..6 * GRAIN, 10 * GRAIN..10 * GRAIN + 5]);
        assert_eq!(runs.bytes(), 3 * GRAIN + 5);
        let pieces: Vec<_> = runs.pieces(GRAIN).collect();
        assert_eq!(pieces[..3], [0..GRAIN, GRAIN..2 * GRAIN, 5 * GRAIN..6 * GRAIN]);
        assert_eq!(pieces.len(), 4);
    }

    #[test]
    fn many_parts_become_coarser_ones() {
        let count = 5 * MAX_PARTS as u64;
        let mut runs = Runs::new(3 * count * GRAIN);
        (0..count).for_each(|number| runs.add(3 * number * GRAIN..(3 * number + 1) * GRAIN));
        assert!(runs.all.len() <= MAX_PARTS, "{}", runs.all.len());
        let mut some = (0..count).step_by(1000);
        assert!(some.all(|number| runs.all.iter().any(|part| part.contains(&(3 * number * GRAIN)))));
    }
}
