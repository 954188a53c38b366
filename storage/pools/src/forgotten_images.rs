//! Keeps the files of images that the cluster has forgotten in a recovery of its state. Nobody has deleted these images.

use std::io;
use std::path::Path;

use basalt_model::{Fingerprint, Version};
use basalt_runtime::ignore_missing;

/// Directory of the kept files, and file with the version of the state at which they were last looked for.
const KEPT: &str = "forgotten";
const CHECKED: &str = "checked-at";

/// Whether the state may have been recovered since the images in `directory` were last looked at.
pub(crate) async fn follows_recovery(directory: &Path, version: Version) -> bool {
    let checked = tokio::fs::read_to_string(directory.join(CHECKED)).await.unwrap_or_default();
    version.has_leapt_since(Version(checked.parse().unwrap_or_default()))
}

/// Moves the files of the images that a state of this `version` does not know to where no sweep removes them.
pub(crate) async fn keep(directory: &Path, unknown: &[Fingerprint], version: Version) -> io::Result<()> {
    let kept = directory.join(KEPT);
    for fingerprint in unknown {
        tokio::fs::create_dir_all(&kept).await?;
        // The root first: one without its metadata counts as an unfinished upload.
        for name in [format!("{fingerprint}.rootfs"), fingerprint.to_string()] {
            ignore_missing(tokio::fs::rename(directory.join(&name), kept.join(&name)).await)?;
        }
        tracing::warn!(
            image = %fingerprint,
            directory = %kept.display(),
            "the recovered state does not know this image: import its files again, or delete them"
        );
    }
    tokio::fs::write(directory.join(CHECKED), version.0.to_string()).await
}
