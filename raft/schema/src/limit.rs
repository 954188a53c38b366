//! Parsers for limits as written by users: sizes, rates, CPU counts and sets, CPU allowances, memory.
//!
//! Source: the configuration reference of LXD 5.0 and Incus 6.0 (`limits.*`). Sizes take decimal suffixes (kB, MB, GB,
//! TB, PB, EB) and binary ones (KiB, MiB, GiB, TiB, PiB, EiB); no suffix means bytes.

/// Parses a size in bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let digit_count = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, suffix) = text.split_at(digit_count);
    let number: u64 = number.parse().map_err(|_| format!("{text:?} is not a size: it needs a whole number"))?;
    let factor: u64 = match suffix {
        "" | "B" => 1,
        "kB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "TB" => 1_000_000_000_000,
        "PB" => 1_000_000_000_000_000,
        "EB" => 1_000_000_000_000_000_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        "PiB" => 1 << 50,
        "EiB" => 1 << 60,
        other if other.starts_with(['.', ',']) => {
            return Err(format!("{text:?} is not a size: use a whole number of a smaller unit, such as 1536MiB"));
        }
        other => return Err(format!("{other:?} is not a size suffix: use kB, MB, GB, KiB, MiB, GiB, ...")),
    };
    number.checked_mul(factor).ok_or_else(|| format!("{text:?} is larger than 16 EiB"))
}

/// Parses a rate in bits per second, from 1 kbit to 100 Gbit: the range supported for an interface.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let digit_count = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, suffix) = text.split_at(digit_count);
    let number: u64 = number.parse().map_err(|_| format!("{text:?} is not a rate such as 100Mbit"))?;
    let factor: u64 = match suffix {
        "" | "bit" => 1,
        "kbit" => 1_000,
        "Mbit" => 1_000_000,
        "Gbit" => 1_000_000_000,
        "Kibit" => 1 << 10,
        "Mibit" => 1 << 20,
        "Gibit" => 1 << 30,
        other => return Err(format!("{other:?} is not a suffix of rates: use kbit, Mbit, Gbit, Kibit, Mibit, Gibit")),
    };
    match number.checked_mul(factor) {
        Some(rate @ 1_000..=100_000_000_000) => Ok(rate),
        Some(_) | None => Err(format!("{text:?} is not between 1kbit and 100Gbit")),
    }
}

/// How fast a disk may be read or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskRate {
    /// Bytes per second.
    Bytes(u64),
    /// Requests per second.
    Requests(u64),
}

/// The highest rate that QEMU can limit.
const MAX_DISK_RATE: u64 = 1_000_000_000_000_000;

/// Parses a disk rate: bytes per second, as in `30MB`, or requests per second, as in `500iops`.
pub fn parse_disk_rate(text: &str) -> Result<DiskRate, String> {
    let rate = match text.strip_suffix("iops").map(str::parse::<u64>) {
        Some(Ok(count)) => DiskRate::Requests(count),
        Some(Err(_)) => return Err(format!("{text:?} is not a rate such as 500iops")),
        None => DiskRate::Bytes(parse_bytes(text)?),
    };
    match rate {
        DiskRate::Bytes(1..=MAX_DISK_RATE) | DiskRate::Requests(1..=MAX_DISK_RATE) => Ok(rate),
        DiskRate::Bytes(_) | DiskRate::Requests(_) => Err(format!("{text:?} is not between 1 and {MAX_DISK_RATE}")),
    }
}

/// `limits.cpu`: a number of CPUs, or specific ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cpu {
    Count(u32),
    /// Sorted host CPU numbers.
    Set(Vec<u32>),
}

/// The number of host CPUs that a limit can refer to. CPUs are numbered from 0.
const MAX_HOST_CPUS: u32 = 4096;

/// Parses `limits.cpu`: `2`, `0-3`, `0,2,4-5`. A single number is a count; pin one CPU with `3-3`.
pub fn parse_cpu(text: &str) -> Result<Cpu, String> {
    let invalid = || format!("{text:?} is neither a count nor a set of CPUs such as 0-3 or 0,2");
    if let Ok(count) = text.parse::<u32>() {
        return match count {
            0 => Err("must be at least 1".into()),
            _ => Ok(Cpu::Count(count)),
        };
    }
    let mut set = std::collections::BTreeSet::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: u32 = first.parse().map_err(|_| invalid())?;
        let last: u32 = last.parse().map_err(|_| invalid())?;
        if first > last || last >= MAX_HOST_CPUS {
            return Err(invalid());
        }
        set.extend(first..=last);
    }
    Ok(Cpu::Set(set.into_iter().collect()))
}

/// Maximum number of vCPUs of a VM per CPU of its member. The vCPUs of a VM wait for each other, so with hundreds of
/// vCPUs on a few host CPUs, the guest OS does not finish booting.
const MAX_VCPUS_PER_HOST_CPU: u32 = 4;

/// Returns the maximum number of vCPUs with which a VM can start on a member that has `host_cpus` CPUs.
pub fn max_vcpus(host_cpus: u32) -> u32 {
    host_cpus.saturating_mul(MAX_VCPUS_PER_HOST_CPU)
}

/// `limits.cpu.allowance`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allowance {
    /// A soft share: percentage of the CPU under contention.
    Percent(u32),
    /// A hard quota: maximum run time, and the period in which it applies, in microseconds.
    Quota(u64, u64),
}

/// Parses `limits.cpu.allowance`: `50%` or `25ms/100ms`.
pub fn parse_allowance(text: &str) -> Result<Allowance, String> {
    let invalid = || format!("{text:?} is neither a share such as 50% nor a quota such as 25ms/100ms");
    if let Some(percent) = text.strip_suffix('%') {
        return match percent.parse() {
            Ok(percent @ 1..=100) => Ok(Allowance::Percent(percent)),
            Ok(_) | Err(_) => Err(invalid()),
        };
    }
    let (quota_ms, period_ms) = text.split_once('/').ok_or_else(invalid)?;
    let parse_ms = |t: &str| t.strip_suffix("ms").and_then(|n| n.parse::<u64>().ok()).ok_or_else(invalid);
    let quota_ms = parse_ms(quota_ms)?;
    let period_ms = parse_ms(period_ms)?;
    // The kernel accepts periods from 1 ms to 1 s, and quotas of at least 1 ms.
    if quota_ms >= 1 && (1..=1000).contains(&period_ms) && quota_ms <= period_ms * u64::from(MAX_HOST_CPUS) {
        Ok(Allowance::Quota(quota_ms * 1000, period_ms * 1000))
    } else {
        Err(invalid())
    }
}

/// `limits.memory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Memory {
    Bytes(u64),
    /// Percentage of the host's memory.
    Percent(u32),
}

impl Memory {
    /// Returns the size in bytes on a host with `host_bytes` of memory.
    pub fn bytes_on_host(self, host_bytes: u64) -> u64 {
        match self {
            Memory::Bytes(bytes) => bytes,
            Memory::Percent(percent) => host_bytes / 100 * u64::from(percent),
        }
    }
}

/// Parses `limits.memory`: `512MiB` or `50%`.
pub fn parse_memory(text: &str) -> Result<Memory, String> {
    if let Some(percent) = text.strip_suffix('%') {
        return match percent.parse() {
            Ok(percent @ 1..=100) => Ok(Memory::Percent(percent)),
            Ok(_) | Err(_) => Err(format!("{text:?} is not a share between 1% and 100%")),
        };
    }
    match parse_bytes(text)? {
        bytes if bytes < 1 << 20 => Err(format!("{text:?} is less than 1MiB")),
        bytes => Ok(Memory::Bytes(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        assert_eq!(parse_bytes("10"), Ok(10));
        assert_eq!(parse_bytes("1kB"), Ok(1000));
        assert_eq!(parse_bytes("3GiB"), Ok(3 << 30));
        assert!(parse_bytes("1.5GiB").unwrap_err().contains("whole number"));
        for bad in ["", "GiB", "1.5GiB", "-1", "1gib", "99999999999EiB", "1 GiB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn rates() {
        assert_eq!(parse_rate("100Mbit"), Ok(100_000_000));
        assert_eq!(parse_rate("8192"), Ok(8192));
        assert_eq!(parse_rate("1Gibit"), Ok(1 << 30));
        for bad in ["", "Mbit", "1.5Mbit", "10MB", "10mbit", "0", "999", "101Gbit", "99999999999Gbit", "1 Mbit"] {
            assert!(parse_rate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn rates_of_disks() {
        assert_eq!(parse_disk_rate("30MB"), Ok(DiskRate::Bytes(30_000_000)));
        assert_eq!(parse_disk_rate("1MiB"), Ok(DiskRate::Bytes(1 << 20)));
        assert_eq!(parse_disk_rate("500iops"), Ok(DiskRate::Requests(500)));
        for bad in ["", "iops", "0", "0iops", "1.5iops", "30MBps", "30Mbit", "500 iops", "2PB", "-1iops"] {
            assert!(parse_disk_rate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn cpus() {
        assert_eq!(parse_cpu("2"), Ok(Cpu::Count(2)));
        assert_eq!(parse_cpu("3-3"), Ok(Cpu::Set(vec![3])));
        assert_eq!(parse_cpu("0,2-3"), Ok(Cpu::Set(vec![0, 2, 3])));
        for bad in ["0", "", "3-1", "a", "0-99999", "1,,2"] {
            assert!(parse_cpu(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn allowances_and_memory() {
        assert_eq!(parse_allowance("50%"), Ok(Allowance::Percent(50)));
        assert_eq!(parse_allowance("25ms/100ms"), Ok(Allowance::Quota(25_000, 100_000)));
        for bad in ["0%", "101%", "25/100", "0ms/100ms", "1ms/2000ms"] {
            assert!(parse_allowance(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_memory("50%").map(|m| m.bytes_on_host(1000)), Ok(500));
        assert!(parse_memory("1kB").is_err());
    }
}
