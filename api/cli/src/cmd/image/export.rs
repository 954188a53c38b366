//! `basalt image export`: downloads the files of an image.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use basalt_client::Client;

use crate::{progress, terminal};

/// Downloads the files of an image. If `target` is a directory, the files get the names that the server proposes.
/// Otherwise `target` names the first file, and a second file, the root file system, gets the additional suffix
/// `.root`, as with Incus.
pub(super) async fn export(client: &Client, fingerprint: &str, target: &Path) -> Result<Vec<PathBuf>> {
    let name = target.file_name().and_then(|name| name.to_str());
    let name = if target.is_dir() { None } else { Some(name.context("the name of the file is not valid UTF-8")?) };
    let choose_file = |proposed_name: &str, part: Option<usize>| match name {
        Some(name) => file_path(target, name, proposed_name, part),
        None => target.join(proposed_name),
    };
    let (bar, on_progress) = progress::transfer_bar("Exporting");
    // Dropping the download removes its partial files.
    let files = tokio::select! {
        files = Box::pin(client.download_image(fingerprint, choose_file, on_progress)) => files.map_err(anyhow::Error::from),
        signal_result = terminal::termination_signal() => signal_result.and_then(|()| bail!("interrupted: nothing was exported")),
    };
    bar.finish_and_clear();
    files
}

/// Returns the path for a downloaded file. `name` is the file name of the path `target` that the user gave, and
/// `proposed_name` comes from the server. `part` is the index of the file if the image has several files.
fn file_path(target: &Path, name: &str, proposed_name: &str, part: Option<usize>) -> PathBuf {
    let extension = proposed_name.split_once('.').map_or("", |(_, extension)| extension);
    match part {
        None if !extension.is_empty() && !name.ends_with(&format!(".{extension}")) => {
            target.with_file_name(format!("{name}.{extension}"))
        }
        None | Some(0) => target.to_owned(),
        Some(_) => target.with_file_name(format!("{name}.root")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_named_as_wanted() {
        let file_path = |target: &str, proposed: &str, part| {
            let name = Path::new(target).file_name().unwrap().to_str().unwrap();
            file_path(Path::new(target), name, proposed, part).display().to_string()
        };
        assert_eq!(file_path("/x/web", "ab12.tar.xz", None), "/x/web.tar.xz");
        assert_eq!(file_path("/x/web.tar.xz", "ab12.tar.xz", None), "/x/web.tar.xz");
        assert_eq!(file_path("web", "ab12.tar.xz", Some(0)), "web");
        assert_eq!(file_path("web", "ab12.squashfs", Some(1)), "web.root");
    }
}
