//! Builds the arguments of QEMU's command line.

use basalt_driver::Error;
use serde_json::{Value, json};

use super::LaunchSettings;

/// A command line under construction.
#[derive(Debug, Default)]
pub(crate) struct Arguments(pub(crate) Vec<String>);

impl Arguments {
    pub(super) fn flags(&mut self, flags: &[&str]) {
        self.0.extend(flags.iter().map(|&flag| flag.to_owned()));
    }

    pub(super) fn option(&mut self, name: &str, value: impl Into<String>) {
        self.0.extend([name.to_owned(), value.into()]);
    }

    pub(super) fn device(&mut self, device: Value) {
        self.option("-device", device.to_string());
    }

    /// Adds one of several devices that share a PCIe port.
    pub(super) fn pci_function(&mut self, port: u32, function: u32, mut device: Value) {
        device["bus"] = format!("port{port}").into();
        device["addr"] = format!("0.{function}").into();
        if function == 0 {
            device["multifunction"] = true.into();
        }
        self.device(device);
    }
}

/// Returns the options of a memory backend of `size` bytes: private, or shared with the helper programs that serve
/// devices.
pub(super) fn memory_backend(id: &str, size: u64, settings: &LaunchSettings<'_>) -> Value {
    let mut backend = if !settings.devices.shares_memory() {
        // Set `merge` explicitly: by default, QEMU lets the kernel merge identical pages of private memory (KSM).
        json!({ "qom-type": "memory-backend-ram", "id": id, "size": size, "merge": settings.devices.merges_memory })
    } else {
        json!({ "qom-type": "memory-backend-memfd", "id": id, "size": size, "share": true })
    };
    if !settings.numa_nodes.is_empty() {
        backend["host-nodes"] = settings.numa_nodes.into();
        backend["policy"] = "bind".into();
    }
    backend
}

/// Escapes a value for a comma-separated list of QEMU options, where a single comma would end the value.
pub(super) fn escape_commas(value: &str) -> String {
    value.replace(',', ",,")
}

/// Splits text into words as a shell does: at white space, unless that is quoted or escaped with a backslash.
pub(super) fn split_shell_words(text: &str) -> Result<Vec<String>, Error> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, ' ' | '\t' | '\n' | '\r') => words.extend(word.take()),
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (Some(opening_quote), _) if opening_quote == character => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(characters.next()),
            (_, _) => word.get_or_insert_default().push(character),
        }
    }
    if quote.is_some() {
        return Err(Error::Unsupported("raw.qemu: unterminated quote".into()));
    }
    words.extend(word);
    Ok(words)
}
