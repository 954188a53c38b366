//! Any archive against the tar reader. Headers have valid checksums and numbers unless the input overwrites a number.

#![no_main]

use std::io;

use basalt_storage::image::tarball::TarReader;

/// The type of a member, whether it has the GNU format, changes to its header, and its data.
type Member<'a> = (u8, bool, Vec<(u16, u8)>, &'a [u8]);

libfuzzer_sys::fuzz_target!(|members: Vec<Member<'_>>| {
    let mut archive = Vec::new();
    for (kind, is_gnu, changes, data) in members {
        let mut header = [0; 512];
        (header[0], header[156]) = (b'f', kind);
        header[100..148].fill(b'0');
        header[124..136].copy_from_slice(format!("{:012o}", data.len()).as_bytes());
        header[257..265].copy_from_slice(if is_gnu { b"ustar  \0" } else { b"ustar\x0000" });
        changes.into_iter().for_each(|(at, byte)| header[usize::from(at) % 512] = byte);
        header[148..156].fill(b' ');
        let sum: u32 = header.into_iter().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        archive.extend([&header, data].concat());
        archive.resize(archive.len().next_multiple_of(512), 0);
    }
    archive.extend([0; 1024]);
    let _ = read(&archive);
});

fn read(archive: &[u8]) -> io::Result<()> {
    let mut reader = TarReader::new(archive);
    while let Some(member) = reader.next_member()? {
        reader.for_each_data_chunk(&member, &mut |_, _| Ok(()))?;
    }
    reader.finish()
}
