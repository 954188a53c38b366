//! Any commands, with valid checksums, against the reader of Btrfs streams; then any bytes.

#![no_main]

use basalt_storage::btrfs::stream::{Attribute, Stream};

/// The kind of a command, and its attributes.
type Command<'a> = (u8, &'a [u8]);

libfuzzer_sys::fuzz_target!(|input: (u8, Vec<Command<'_>>, &[u8])| {
    let (version, commands, rest) = input;
    let mut bytes = [&b"btrfs-stream\0"[..], &[version % 4, 0, 0, 0]].concat();
    for (kind, attributes) in commands {
        let mut command = [&(attributes.len() as u32).to_le_bytes()[..], &[kind, 0, 0, 0, 0, 0], attributes].concat();
        let sum = !crc32c::crc32c_append(!0, &command);
        command[6..10].copy_from_slice(&sum.to_le_bytes());
        bytes.extend(command);
    }
    bytes.extend(rest);
    let mut stream = Stream::new(bytes.as_slice());
    let _ = stream.read_header();
    while let Ok(command) = stream.next_command() {
        let _ = (command.value(Attribute::Data), command.number_u32(Attribute::Mode));
        let _ = (command.uuid(Attribute::CloneUuid), command.time(Attribute::Modified));
    }
});
