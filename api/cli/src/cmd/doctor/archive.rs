//! Writes the support bundle of `basalt doctor --bundle` as a `.tar.gz` file.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use basalt_types::doctor::Bundle;
use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::NamedTempFile;
use time::OffsetDateTime;
use time::macros::format_description;

/// The name of the top-level directory in the archive, and the prefix of the archive's default file name.
const ARCHIVE_NAME: &str = "basalt-support";

/// Returns the path of the archive for the file or directory that the user has named.
pub(super) fn output_path(requested_path: &Path) -> Result<PathBuf> {
    ensure!(requested_path != Path::new("-"), "the archive cannot be written to standard output: name a file");
    let timestamp =
        OffsetDateTime::now_utc().format(format_description!("[year][month][day]-[hour][minute][second]"))?;
    let file = if requested_path.is_dir() {
        requested_path.join(format!("{ARCHIVE_NAME}-{timestamp}.tar.gz"))
    } else {
        requested_path.to_owned()
    };
    ensure!(file.symlink_metadata().is_err(), "{} exists already: remove it, or choose another name", file.display());
    Ok(file)
}

/// Writes a new file that only its owner can read. The file appears atomically.
pub(super) fn write(file: &Path, bundle: &Bundle) -> Result<()> {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let write_result = build_archive(bundle).and_then(|bytes| {
        let mut temporary_file = NamedTempFile::new_in(directory)?;
        temporary_file.write_all(&bytes)?;
        temporary_file.as_file().sync_all()?;
        temporary_file.persist_noclobber(file).map(drop).map_err(|persist_error| persist_error.error)
    });
    write_result.with_context(|| format!("cannot write {}", file.display()))
}

fn build_archive(bundle: &Bundle) -> io::Result<Vec<u8>> {
    // `checkup` holds the findings of `basalt doctor`.
    let client_files = [
        ("report.txt", bundle.checkup.text()),
        ("findings.json", serde_json::to_string_pretty(&bundle.checkup)? + "\n"),
        ("client.txt", format!("basalt {}\n", env!("CARGO_PKG_VERSION"))),
    ];
    let server_files = bundle.files.iter().map(|(name, text)| (name.as_str(), text));
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, text) in client_files.iter().map(|(name, text)| (*name, text)).chain(server_files) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(OffsetDateTime::now_utc().unix_timestamp().unsigned_abs());
        // `append_data` refuses names that contain `..`.
        archive.append_data(&mut header, format!("{ARCHIVE_NAME}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_leaves_the_directory_as_it_was() {
        let directory = tempfile::tempdir().unwrap();
        let file = output_path(directory.path()).unwrap();
        let escaping = Bundle { files: [("../x".to_owned(), String::new())].into(), ..Bundle::default() };
        assert!(write(&file, &escaping).is_err() && !file.exists());
        std::fs::write(&file, "mine").unwrap();
        assert!(output_path(&file).unwrap_err().to_string().contains("exists already"));
        assert!(write(&file, &Bundle::default()).is_err());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "mine");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
