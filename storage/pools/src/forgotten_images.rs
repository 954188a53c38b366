//! Preserves the files of images that are missing from the cluster state after a recovery, although no user deleted
//! them. A recovery replaces the state by force with a copy that may be older, for example after the loss of the
//! quorum. It makes the state's version jump, by which a member detects it.

use std::io;
use std::path::Path;

use basalt_model::{Fingerprint, Version};
use basalt_runtime::ignore_missing;

/// The directory for preserved files, and the file that stores the state version of the last check.
const FORGOTTEN_DIRECTORY: &str = "forgotten";
const CHECKED_VERSION_FILE: &str = "checked-at";

/// Whether the cluster state may have been recovered since the images in `directory` were last checked.
pub(crate) async fn may_be_recovered_since_last_check(directory: &Path, version: Version) -> bool {
    let checked_version = tokio::fs::read_to_string(directory.join(CHECKED_VERSION_FILE)).await.unwrap_or_default();
    version.may_be_recovered_since(Version(checked_version.parse().unwrap_or_default()))
}

/// Moves the files of `unknown_images` to a directory that the removal of unused images ignores, and records `version`
/// as checked.
pub(crate) async fn preserve(directory: &Path, unknown_images: &[Fingerprint], version: Version) -> io::Result<()> {
    let forgotten_directory = directory.join(FORGOTTEN_DIRECTORY);
    for fingerprint in unknown_images {
        tokio::fs::create_dir_all(&forgotten_directory).await?;
        // Move the root file system first: without its metadata file, it would count as an unfinished upload.
        for name in [format!("{fingerprint}.rootfs"), fingerprint.to_string()] {
            ignore_missing(tokio::fs::rename(directory.join(&name), forgotten_directory.join(&name)).await)?;
        }
        tracing::warn!(
            image = %fingerprint,
            directory = %forgotten_directory.display(),
            "the recovered state does not know this image: import its files again, or delete them"
        );
    }
    tokio::fs::write(directory.join(CHECKED_VERSION_FILE), version.0.to_string()).await
}
