//! Formats sizes for the messages that explain why a member cannot take an instance.

/// Formats a size in the largest unit that does not exceed it, rounded down to one decimal: `1.5 GiB`, or `2 GiB` if
/// the decimal is zero.
pub(crate) fn format_bytes(size: u64) -> String {
    // Each unit is 2 to the power of its number, in bytes.
    const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    for (unit, shift) in UNITS {
        let whole_units = size >> shift;
        if whole_units > 0 {
            let remainder_in_1024ths = (size - (whole_units << shift)) >> (shift - 10);
            let tenths = remainder_in_1024ths * 10 / 1024;
            return match tenths {
                0 => format!("{whole_units} {unit}"),
                tenths => format!("{whole_units}.{tenths} {unit}"),
            };
        }
    }
    format!("{size} B")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_for_people() {
        assert_eq!(format_bytes(0), "0 B");
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(5 << 40), "5 TiB");
        assert_eq!(format_bytes(u64::MAX), "16777215.9 TiB");
    }
}
