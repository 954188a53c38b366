//! The options in one line of a Proxmox VM configuration, such as `local:vm-100-disk-0,size=32G,ro=1`. The importer
//! takes (removes) each option that it translates to Basalt's configuration, so that the rest can be reported to the
//! user as not imported.

use super::super::vm::Vm;

/// The names and values of the options that are not translated yet.
#[derive(Debug)]
pub(super) struct Options<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Options<'a> {
    /// Parses a line. A value without a name belongs to the option `default_name`.
    pub(super) fn parse(line: &'a str, default_name: &'a str) -> Self {
        let options = line.split(',').map(str::trim).filter(|option| !option.is_empty());
        Options(options.map(|option| option.split_once('=').unwrap_or((default_name, option))).collect())
    }

    pub(super) fn take(&mut self, name: &str) -> Option<&'a str> {
        self.take_as(name, Some)
    }

    /// Takes an option if `parse_value` understands its value.
    pub(super) fn take_as<T>(&mut self, name: &str, parse_value: impl Fn(&'a str) -> Option<T>) -> Option<T> {
        self.take_any(|option_name, value| if option_name == name { parse_value(value) } else { None })
    }

    /// Takes the first option whose name and value `parse_value` understands.
    pub(super) fn take_any<T>(&mut self, parse_value: impl Fn(&'a str, &'a str) -> Option<T>) -> Option<T> {
        let (index, parsed_value) =
            self.0.iter().enumerate().find_map(|(index, (name, value))| Some((index, parse_value(name, value)?)))?;
        self.0.remove(index);
        Some(parsed_value)
    }

    /// Takes an option that is on or off, and returns whether it is on.
    pub(super) fn take_flag(&mut self, name: &str) -> bool {
        self.take_as(name, parse_flag).unwrap_or(false)
    }

    /// Removes the options that have exactly these names and values.
    pub(super) fn remove_defaults(&mut self, defaults: &[(&str, &str)]) {
        self.0.retain(|option| !defaults.contains(option));
    }

    /// Adds the remaining options to the VM's list of settings that are not imported. `key` is the name of the line,
    /// such as `scsi0`.
    pub(super) fn report_as_omitted(self, vm: &mut Vm, key: &str) {
        for (name, value) in self.0 {
            vm.record_omitted(format!("{name}={value} of {key}"));
        }
    }

    /// Whether no options remain.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Reads a value that is on or off.
pub(super) fn parse_flag(value: &str) -> Option<bool> {
    match value.to_lowercase().as_str() {
        "1" | "on" | "yes" | "true" => Some(true),
        "0" | "off" | "no" | "false" => Some(false),
        _ => None,
    }
}

/// Multiplies a decimal number by `unit`. Returns `None` if the rounded product is below one or implausibly large.
pub(super) fn parse_scaled(value: &str, unit: u32) -> Option<u64> {
    let product = (value.parse::<f64>().ok()? * f64::from(unit)).round();
    (1.0..1e15).contains(&product).then_some(product as u64)
}
