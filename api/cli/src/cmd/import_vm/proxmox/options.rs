//! The options in one line, such as `local:vm-100-disk-0,size=32G,ro=1`. Whoever understands one takes it out.

use super::super::vm::Vm;

/// Options that nobody has taken yet, each with its value.
#[derive(Debug)]
pub(super) struct Options<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Options<'a> {
    /// The option whose name can be left out is called `main`.
    pub(super) fn parse(line: &'a str, main: &'a str) -> Self {
        let all = line.split(',').map(str::trim).filter(|option| !option.is_empty());
        Options(all.map(|option| option.split_once('=').unwrap_or((main, option))).collect())
    }

    pub(super) fn take(&mut self, name: &str) -> Option<&'a str> {
        self.take_as(name, Some)
    }

    /// Takes an option if `read` understands its value.
    pub(super) fn take_as<T>(&mut self, name: &str, read: impl Fn(&'a str) -> Option<T>) -> Option<T> {
        self.take_any(|known, value| if known == name { read(value) } else { None })
    }

    /// Takes the first option whose name and value `read` understands.
    pub(super) fn take_any<T>(&mut self, read: impl Fn(&'a str, &'a str) -> Option<T>) -> Option<T> {
        let (at, found) = self.0.iter().enumerate().find_map(|(at, (name, value))| Some((at, read(name, value)?)))?;
        self.0.remove(at);
        Some(found)
    }

    /// Takes an option that is on or off, and returns whether it is on.
    pub(super) fn is_on(&mut self, name: &str) -> bool {
        self.take_as(name, switch).unwrap_or(false)
    }

    /// Takes the options that have these values.
    pub(super) fn skip(&mut self, usual: &[(&str, &str)]) {
        self.0.retain(|option| !usual.contains(option));
    }

    /// Lists the rest as left out of the line with this key.
    pub(super) fn leave_out(self, vm: &mut Vm, key: &str) {
        for (name, value) in self.0 {
            vm.leave_out(format!("{name}={value} of {key}"));
        }
    }

    /// Whether all were taken.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Reads a value that is on or off.
pub(super) fn switch(value: &str) -> Option<bool> {
    match value.to_lowercase().as_str() {
        "1" | "on" | "yes" | "true" => Some(true),
        "0" | "off" | "no" | "false" => Some(false),
        _ => None,
    }
}

/// Reads a number, which may have a fraction, as a multiple of `unit`. `None` if that is less than one.
pub(super) fn times(value: &str, unit: u32) -> Option<u64> {
    let product = (value.parse::<f64>().ok()? * f64::from(unit)).round();
    (1.0..1e15).contains(&product).then_some(product as u64)
}
