//! The manifest of an OVF description, with one checksum per line: `SHA256(web-disk1.vmdk)= 0123…`.

use std::io::Read;

use anyhow::{Context as _, Result, ensure};
use basalt_client::Progress;
use ring::digest::{self, Algorithm};

use super::stored::SourceFile;

/// Bytes that are read at once.
const CHUNK_SIZE: usize = 1 << 20;

/// A file and its checksum.
#[derive(Debug)]
pub(super) struct Checksum {
    name: String,
    file: SourceFile,
    algorithm: &'static Algorithm,
    /// The checksum from the manifest, in hexadecimal.
    expected_digest: String,
}

/// Parses a manifest. `find` looks up a file by name; entries of files that it does not find are skipped.
pub(super) fn read(text: &str, find: impl Fn(&str) -> Option<SourceFile>) -> Result<Vec<Checksum>> {
    let mut checksums = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (algorithm, name, expected_digest) =
            parse_line(line).with_context(|| format!("{line:?} is not a recognized checksum"))?;
        if let Some(file) = find(name) {
            checksums.push(Checksum {
                name: name.to_owned(),
                file,
                algorithm,
                expected_digest: expected_digest.to_owned(),
            });
        }
    }
    Ok(checksums)
}

/// Returns the algorithm, file name and hexadecimal digest of a line.
fn parse_line(line: &str) -> Option<(&'static Algorithm, &str, &str)> {
    let (algorithm, rest) = line.split_once('(')?;
    let (name, expected_digest) = rest.rsplit_once(')')?;
    // OpenSSL 3 writes `SHA2-256`.
    let algorithm = match algorithm.trim().to_uppercase().replace("SHA2-", "SHA").replace('-', "").as_str() {
        "SHA1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        "SHA256" => &digest::SHA256,
        "SHA512" => &digest::SHA512,
        _ => return None,
    };
    Some((algorithm, name, expected_digest.trim_start().strip_prefix('=')?.trim()))
}

/// Reads all the files and compares them with their checksums.
pub(super) fn verify(checksums: &[Checksum], mut on_progress: Progress) -> Result<()> {
    let total_bytes = checksums.iter().map(|checksum| checksum.file.length().unwrap_or(0)).sum();
    let mut read_bytes = 0;
    let mut chunk = vec![0; CHUNK_SIZE];
    for checksum in checksums {
        let read_context = || format!("cannot read {}", checksum.name);
        let mut file = checksum.file.open().with_context(read_context)?;
        let mut context = digest::Context::new(checksum.algorithm);
        loop {
            let length = file.read(&mut chunk).with_context(read_context)?;
            if length == 0 {
                break;
            }
            context.update(&chunk[..length]);
            read_bytes += length as u64;
            on_progress(read_bytes, total_bytes);
        }
        let actual_digest: Vec<String> = context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        ensure!(
            actual_digest.concat().eq_ignore_ascii_case(&checksum.expected_digest),
            "{} is damaged or was modified: its checksum does not match the manifest (.mf)",
            checksum.name
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_have_their_checksums() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a (1).ovf"), "abc").unwrap();
        let find = |name: &str| SourceFile::find_in_directory(directory.path(), name);
        let check = |text: &str| verify(&read(text, find)?, Box::new(|_, _| {}));
        let sha1 = "a9993e364706816aba3e25717850c26c9cd0d89d";
        let sha256 = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
        check(&format!("SHA1(a (1).ovf)= {sha1}\r\nsha2-256(a (1).ovf)={sha256}\r\n\r\nSHA256(gone.iso)= 00\r\n"))
            .unwrap();
        for (text, why) in [
            (format!("SHA1(a (1).ovf)= {}", sha1.replace('a', "b")), "a (1).ovf is damaged"),
            (format!("SHA256 (a (1).ovf) = {sha1}"), "a (1).ovf is damaged"),
            (format!("MD4(a (1).ovf)= {sha1}"), "not a recognized checksum"),
            ("hello".to_owned(), "not a recognized checksum"),
        ] {
            let message = check(&text).unwrap_err().to_string();
            assert!(message.contains(why), "{text}: {message}");
        }
    }
}
