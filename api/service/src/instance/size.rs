//! Converts the `instance_type` of a new instance to resource limits: `c2-m4` is 2 CPUs and 4 GiB of memory.

use basalt_model::keys::instance::{LIMITS_CPU, LIMITS_CPU_ALLOWANCE, LIMITS_MEMORY};
use basalt_types::Map;

use crate::error::Error;

/// The accepted values for both the number of CPUs and the memory in GiB.
const VALID_AMOUNTS: std::ops::RangeInclusive<f64> = 0.01..=100_000.0;

/// Adds the limits that an instance type stands for, except for those that `config` already sets.
///
/// # Errors
/// `instance_type` is not of the form `c2-m4`. The type names of public clouds are not supported.
pub(crate) fn add_instance_type_limits(config: &mut Map, instance_type: &str) -> Result<(), Error> {
    if instance_type.is_empty() {
        return Ok(());
    }
    let error_text = || format!("{instance_type:?} is not a size such as c2-m4 (2 CPUs, 4 GiB of memory)");
    for (key, value) in parse_limits(instance_type).ok_or_else(|| Error::invalid("instance_type", error_text()))? {
        if config.get(key).is_none_or(String::is_empty) {
            config.insert(key.to_owned(), value);
        }
    }
    Ok(())
}

/// Returns the configuration keys and values that an instance type stands for, or `None` if it is malformed.
fn parse_limits(instance_type: &str) -> Option<Vec<(&'static str, String)>> {
    let mut cpus = None;
    let mut memory_gib = None;
    for part in instance_type.split('-') {
        let (unit, number) = part.split_at_checked(1)?;
        let number = number.parse::<f64>().ok().filter(|number| VALID_AMOUNTS.contains(number))?;
        let previous = match unit {
            "c" => cpus.replace(number),
            "m" => memory_gib.replace(number),
            _ => return None,
        };
        if previous.is_some() {
            return None;
        }
    }
    let mut limits = Vec::new();
    if let Some(cpus) = cpus {
        let whole_cpus = cpus.ceil();
        limits.push((LIMITS_CPU.name(), whole_cpus.to_string()));
        if cpus < whole_cpus {
            limits.push((LIMITS_CPU_ALLOWANCE.name(), format!("{:.0}%", cpus / whole_cpus * 100.0)));
        }
    }
    limits.extend(memory_gib.map(|gib| (LIMITS_MEMORY.name(), format!("{:.0}MiB", gib * 1024.0))));
    Some(limits)
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn a_type_is_cpus_and_gib_of_memory() {
        for (given, limits) in [
            ("c2-m4", map(&[("limits.cpu", "2"), ("limits.memory", "4096MiB")])),
            ("m0.5", map(&[("limits.memory", "512MiB")])),
            ("c1.5", map(&[("limits.cpu", "2"), ("limits.cpu.allowance", "75%")])),
        ] {
            let mut config = Map::new();
            add_instance_type_limits(&mut config, given).unwrap();
            assert_eq!(config, limits, "{given}");
        }
        for bad in ["t2.micro", "c2-", "c2m4", "c0", "m-1", "c1-c2", "cinf", "é"] {
            assert!(add_instance_type_limits(&mut Map::new(), bad).unwrap_err().to_string().contains("c2-m4"), "{bad}");
        }
    }

    #[test]
    fn limits_in_the_request_take_precedence() {
        let mut config = map(&[("limits.cpu", "1"), ("limits.memory", "")]);
        add_instance_type_limits(&mut config, "c2-m4").unwrap();
        assert_eq!(config, map(&[("limits.cpu", "1"), ("limits.memory", "4096MiB")]));
    }
}
