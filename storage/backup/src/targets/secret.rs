//! Reads the files that the operator provides for a backup target: `TARGET.key` holds the key that encrypts the
//! backups, and `TARGET.s3` holds the login (the credentials) for an S3 store.

use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use basalt_model::BackupTargetName;
use basalt_runtime::spawn_blocking;
use basalt_storage::Error;

use crate::repository::Key;
use crate::store::s3::Login;

/// The number of bytes that are read of a key or login file, at most.
const MAX_FILE_SIZE: u64 = 64 << 10;

/// Reads the encryption key of a backup target.
pub(super) async fn read_key(directory: &Path, name: &BackupTargetName) -> Result<Key, Error> {
    let remedy = "create it with `basalt backup key`, and copy it to all members";
    let (path, text) = read(directory, format!("{name}.key"), remedy).await?;
    let reason = "is not a key: expected 64 hexadecimal digits, as written by `basalt backup key`";
    Key::parse(&text).map_err(|_| Error::Invalid { object: path, why: reason.into() })
}

/// Reads the login for the S3 store of a backup target.
pub(super) async fn read_login(directory: &Path, name: &BackupTargetName) -> Result<Login, Error> {
    let remedy = "it must contain the lines aws_access_key_id = ... and aws_secret_access_key = ..., on all members";
    let (path, text) = read(directory, format!("{name}.s3"), remedy).await?;
    Login::parse(&text).map_err(|reason| Error::Invalid { object: path, why: reason })
}

/// Returns the path of a file, and its text. `remedy` is the advice in the error if the file is missing.
async fn read(directory: &Path, name: String, remedy: &str) -> Result<(String, String), Error> {
    let path = directory.join(name);
    let path_text = path.display().to_string();
    let read_task = spawn_blocking("read key", move || -> io::Result<(u32, String)> {
        let file = std::fs::File::open(&path)?;
        let mode = file.metadata()?.permissions().mode();
        let mut bytes = Vec::new();
        file.take(MAX_FILE_SIZE).read_to_end(&mut bytes)?;
        Ok((mode, basalt_runtime::fs::decode_text(&bytes)?))
    });
    let invalid_error = |reason: String| Error::Invalid { object: path_text.clone(), why: reason };
    match read_task.await? {
        Ok((mode, _)) if mode & 0o077 != 0 => Err(invalid_error("is readable by other users: `chmod 600` it".into())),
        Ok((_, text)) => Ok((path_text, text)),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(invalid_error(format!("is missing on this member: {remedy}")))
        }
        Err(error) => Err(invalid_error(format!("cannot be read: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_file_must_be_valid_and_unreadable_by_others() {
        let dir = tempfile::tempdir().unwrap();
        let name = BackupTargetName::new("nas").unwrap();
        let path = dir.path().join("nas.key");
        let try_read = async || read_key(dir.path(), &name).await.map(drop).map_err(|error| error.to_string());
        assert!(try_read().await.unwrap_err().contains("basalt backup key"));
        std::fs::write(&path, "a".repeat(64)).unwrap();
        for (mode, expected_error) in [(0o644, Some("chmod 600")), (0o400, None), (0o600, None)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            match (try_read().await, expected_error) {
                (Err(why), Some(expected_error)) => assert!(why.contains(expected_error), "{why}"),
                (outcome, expected_error) => assert_eq!((outcome, expected_error), (Ok(()), None)),
            }
        }
        std::fs::write(&path, format!("\u{feff}{} \r\n\r\n", "A".repeat(64))).unwrap();
        assert_eq!(try_read().await, Ok(()));
        std::fs::write(&path, "my secret").unwrap();
        let refused = try_read().await.unwrap_err();
        assert!(refused.contains("64 hexadecimal") && !refused.contains("secret"), "{refused}");
    }
}
