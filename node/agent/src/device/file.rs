//! Device files of containers (devices of type `unix-char` and `unix-block`).

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use basalt_driver::DeviceFile;
use basalt_model::device::{self, FileKind};
use basalt_runtime::fs;
use basalt_step::StepError;
use rustix::fs::{major, minor};

/// Converts a configured device file to the description that the container engine needs, with the major and minor
/// number resolved. Returns `None` if this member has no such device and the device is optional.
pub(super) fn build(name: &str, file: &device::DeviceFile) -> Result<Option<DeviceFile>, StepError> {
    let number = match file.major_minor {
        Some(number) => number,
        None => match read_device_number(&file.source, file.kind) {
            Ok(number) => number,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !file.required => {
                tracing::info!(device = name, source = file.source, "skipping a device that is not there");
                return Ok(None);
            }
            // Report an error of the host rather than a permanent refusal, because the device may appear later.
            Err(error) => return Err(StepError::Host(format!("device {name}: source: {}: {error}", file.source))),
        },
    };
    Ok(Some(DeviceFile {
        device: name.to_owned(),
        kind: file.kind,
        major: number.0,
        minor: number.1,
        path: file.path.clone(),
        uid: file.uid,
        gid: file.gid,
        mode: file.mode,
    }))
}

/// Returns the major and minor number of a device of this member.
fn read_device_number(source: &str, kind: FileKind) -> io::Result<(u32, u32)> {
    let source_metadata = fs::metadata(source)?;
    let (is_expected_kind, kind_name) = match kind {
        FileKind::Character => (source_metadata.file_type().is_char_device(), "character"),
        FileKind::Block => (source_metadata.file_type().is_block_device(), "block"),
    };
    if is_expected_kind {
        Ok((major(source_metadata.rdev()), minor(source_metadata.rdev())))
    } else {
        Err(io::Error::other(format!("is not a {kind_name} device")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(source: &str, kind: FileKind, required: bool) -> device::DeviceFile {
        let source = source.to_owned();
        let path = "/dev/x".to_owned();
        device::DeviceFile { kind, source, path, major_minor: None, uid: 0, gid: 0, mode: 0o660, required }
    }

    #[test]
    fn the_number_is_that_of_the_source() {
        let built = build("x", &file("/dev/null", FileKind::Character, true)).unwrap().unwrap();
        assert_eq!((built.major, built.minor, built.path.as_str()), (1, 3, "/dev/x"));
        let refused = build("x", &file("/dev/null", FileKind::Block, false)).unwrap_err().to_string();
        assert_eq!(refused, "device x: source: /dev/null: is not a block device");
    }

    #[test]
    fn only_a_required_device_must_exist() {
        let missing = |required| build("x", &file("/dev/no/such", FileKind::Character, required));
        assert!(missing(true).unwrap_err().to_string().starts_with("device x: source: /dev/no/such: "));
        assert_eq!(missing(false).unwrap(), None);
        let numbered = device::DeviceFile { major_minor: Some((8, 16)), ..file("/dev/no/such", FileKind::Block, true) };
        assert_eq!(build("x", &numbered).unwrap().map(|built| (built.major, built.minor)), Some((8, 16)));
    }
}
