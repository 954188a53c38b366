use std::path::PathBuf;

use super::*;

/// Bytes of a header, and where they are.
type Field = (usize, &'static [u8]);

const QCOW2: Field = (0, b"QFI\xfb\0\0\0\x03");
const SPARSE: Field = (0, b"KDMV");
/// Size of a VMDK.
const SIZE: Field = (12, b"\x08");
const VHD_END: Field = (4096 - 512, b"conectix");

struct Directory(tempfile::TempDir);

impl Directory {
    fn write(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    /// The format of a disk with this content, or why it is refused.
    fn open(&self, name: &str, content: &[u8]) -> Result<&'static str, String> {
        let path = self.write(name, content);
        let image = DiskImage::new(SourceFile::from_user_path(&path).unwrap());
        image.map(|image| image.format).map_err(|error| error.root_cause().to_string())
    }
}

/// Zeros with some fields in between.
fn header(fields: &[Field]) -> Vec<u8> {
    let mut bytes = vec![0; 4096];
    for (at, field) in fields {
        bytes[*at..*at + field.len()].copy_from_slice(field);
    }
    bytes
}

#[test]
fn formats_are_known_by_their_content() {
    let directory = Directory(tempfile::tempdir().unwrap());
    let disks: [(&[Field], &str); 7] = [
        (&[QCOW2], "qcow2"),
        (&[SPARSE, SIZE], "vmdk"),
        (&[(0, b"vhdxfile")], "vhdx"),
        (&[(0, b"conectix"), VHD_END], "vpc"),
        (&[VHD_END], "vpc"),
        (&[(0, b"<<< A disk >>>"), (64, b"\x7f\x10\xda\xbe")], "vdi"),
        (&[(510, b"\x55\xaa")], "raw"),
    ];
    for (fields, format) in disks {
        assert_eq!(directory.open("disk", &header(fields)), Ok(format));
    }
}

#[test]
fn a_disk_that_is_not_whole_is_refused() {
    let directory = Directory(tempfile::tempdir().unwrap());
    let disks: [(&[Field], &str); 8] = [
        (&[QCOW2, (8, b"\0\0\0\0\0\0\x02\0")], "differencing disk"),
        (&[QCOW2, (32, b"\0\0\0\x02")], "encrypted"),
        (&[QCOW2, (72, b"\0\0\0\0\0\0\0\x04")], "data in another file"),
        (&[SPARSE, SIZE, (600, b"parentFileNameHint=\"/etc/hostname\"")], "differencing disk"),
        // QEMU would take the whole disk from the files that its text names.
        (&[SPARSE, (512, b"RW 1 FLAT \"/etc/hostname\" 0")], "differencing disk"),
        (&[VHD_END, (4096 - 512 + 60, b"\0\0\0\x04")], "differencing disk"),
        (&[(0, b"\x1f\x8b")], "unpack it first"),
        (&[(0, b"VMA\0")], "vma extract"),
    ];
    for (fields, why) in disks {
        let said = directory.open("disk", &header(fields)).unwrap_err();
        assert!(said.contains(why), "{why}: {said}");
    }
    // Also one that ends within its text.
    let short = header(&[SPARSE, SIZE, (600, b"parentFileNameHint")]);
    assert!(directory.open("disk", &short[..620]).is_err());
}

#[test]
fn a_disk_in_several_files_has_them_beside_it() {
    let directory = Directory(tempfile::tempdir().unwrap());
    directory.write("a-flat.vmdk", b"data");
    directory.write("a-s001.vmdk", &header(&[SPARSE, SIZE]));
    directory.write("empty.vmdk", &header(&[SPARSE]));
    directory.write("nbd:x", b"data");
    std::os::unix::fs::symlink("/etc/hostname", directory.0.path().join("link")).unwrap();
    let text =
        |parent: &str, line: &str| format!("# Disk DescriptorFile\r\nversion=1\r\nparentCID={parent}\r\n{line}\r\n");
    for line in ["RW 8 FLAT \"a-flat.vmdk\" 0", "RW 8 SPARSE \"a-s001.vmdk\"", "RW 8 ZERO", "ddb.adapterType = \"ide\""]
    {
        assert_eq!(directory.open("a.vmdk", text("ffffffff", line).as_bytes()), Ok("vmdk"), "{line}");
    }
    for line in [
        "RW 8 FLAT \"/etc/hostname\" 0",
        "RW 8 FLAT \"../a/a-flat.vmdk\" 0",
        "RW 8 FLAT \"link\" 0",
        "RW 8 FLAT \"nbd:x\" 0",
        "RW 8 FLAT \"gone.vmdk\" 0",
        "\tRW 8 FL\"AT \"a-flat.vmdk\" 0",
        "RW 8 SPARSE \"empty.vmdk\"",
        "parentFileNameHint=\"a-flat.vmdk\"",
    ] {
        assert!(directory.open("a.vmdk", text("ffffffff", line).as_bytes()).is_err(), "{line}");
    }
    assert!(directory.open("a.vmdk", text("12345678", "").as_bytes()).is_err());
}

#[test]
fn qemu_is_reported_what_to_open() {
    let path = PathBuf::from("/tmp/a \"b\",c.ova");
    let whole = DiskImage { format: "qcow2", file: SourceFile { path: path.clone(), archive_range: None } };
    let member = DiskImage { format: "vmdk", file: SourceFile { path, archive_range: Some((1024, 1000)) } };
    let read = |image: &DiskImage| -> serde_json::Value {
        serde_json::from_str(image.qemu_file_name().unwrap().strip_prefix("json:").unwrap()).unwrap()
    };
    let file = json!({"driver": "file", "filename": "/tmp/a \"b\",c.ova"});
    assert_eq!(read(&whole), json!({"driver": "qcow2", "backing": null, "file": file}));
    let part = json!({"driver": "raw", "offset": 1024, "size": 1024, "file": file});
    assert_eq!(read(&member), json!({"driver": "vmdk", "backing": null, "file": part}));
}
