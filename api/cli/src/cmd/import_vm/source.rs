//! Reads the VM description in a file, and locates the VM's disks.
//!
//! | file | its disks |
//! |---|---|
//! | `.ova` | in the same archive |
//! | `.ovf` | beside it |
//! | `.conf` | given by the user, or beside it |
//! | any other | itself |

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use basalt_types::Map;

use super::manifest::{self, Checksum};
use super::stored::{SourceFile, list_archive};
use super::vm::{Disk, Vm};
use super::{ovf, proxmox};
use crate::output;

/// File extensions of Proxmox disks. Volumes of LVM and similar storage have none.
const DISK_EXTENSIONS: &[&str] = &["", ".qcow2", ".raw", ".vmdk"];
/// File extensions of unsupported VM descriptions, which would otherwise be mistaken for raw disks.
const UNSUPPORTED_EXTENSIONS: &[&str] = &["vmx", "vbox", "vmcx"];
/// Tolerated difference between the described and actual size of a disk. Sizes are rounded to LVM extents or cylinders.
const SIZE_TOLERANCE: u64 = 8 << 20;

/// A VM that can be imported.
#[derive(Debug)]
pub(super) struct SourceVm {
    pub(super) vm: Vm,
    /// The files of its disks. An empty disk has none.
    pub(super) disks: Vec<Option<SourceFile>>,
    /// The checksums from the VM's OVF manifest, if it has one.
    pub(super) checksums: Vec<Checksum>,
}

/// The archive or directory in which the files that a description names are looked up.
enum SearchLocation {
    /// The names and locations of the archive's files.
    Archive(Vec<(String, SourceFile)>),
    Directory(PathBuf),
}

impl SearchLocation {
    /// Returns the files of an archive that are in or below `directory`, with names relative to that directory.
    fn archive_subdirectory(members: Vec<(String, SourceFile)>, directory: &str) -> Self {
        let strip_directory =
            |(name, file): (String, SourceFile)| Some((name.strip_prefix(directory)?.to_owned(), file));
        SearchLocation::Archive(members.into_iter().filter_map(strip_directory).collect())
    }

    /// Returns the file with exactly this name, or else the only file whose name differs just in case. An export from
    /// Windows or macOS may use another case, because their file systems ignore it.
    fn find_file(&self, name: &str) -> Option<SourceFile> {
        self.find_exact(name).or_else(|| {
            let mut names: Vec<String> = match self {
                SearchLocation::Archive(members) => members.iter().map(|(file_name, _)| file_name.clone()).collect(),
                SearchLocation::Directory(directory) => {
                    let entries = directory.read_dir().ok()?.flatten();
                    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
                }
            };
            names.retain(|file_name| file_name.eq_ignore_ascii_case(name));
            let [only_match] = &names[..] else { return None };
            self.find_exact(only_match)
        })
    }

    fn find_exact(&self, name: &str) -> Option<SourceFile> {
        match self {
            SearchLocation::Archive(members) => {
                members.iter().find(|(file_name, _)| file_name == name).map(|(_, member)| member.clone())
            }
            SearchLocation::Directory(directory) => SourceFile::find_in_directory(directory, name),
        }
    }
}

/// Splits the name of an archive's member after its last slash.
fn split_directory(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

impl SourceVm {
    /// Reads the file that the user has chosen. `chosen_disks` maps disk IDs to files, from `--disk`.
    pub(super) fn read(path: &Path, chosen_disks: &Map) -> Result<Self> {
        let file = SourceFile::from_user_path(path)?;
        let display_path = path.display();
        let has_extension = |extension: &str| {
            path.extension().is_some_and(|actual_extension| actual_extension.eq_ignore_ascii_case(extension))
        };
        let parent_directory = || SearchLocation::Directory(file.path.parent().unwrap_or(Path::new("/")).to_owned());
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        // An `.ova` file is a tar archive, whose first header has the magic string `ustar` at offset 257.
        let source = if file.read_head(512)?.get(257..262).is_some_and(|magic| magic == b"ustar") {
            let members = list_archive(&file.path).map_err(|error| anyhow!("{display_path} {error:#}"))?;
            // The tar of macOS keeps the attributes of a file in `._NAME`.
            let is_description = |(name, _): &&(String, SourceFile)| {
                name.to_ascii_lowercase().ends_with(".ovf") && !split_directory(name).1.starts_with("._")
            };
            let (name, ovf_file) =
                members.iter().find(is_description).with_context(|| format!("{display_path} has no .ovf"))?.clone();
            let (ovf_directory, stem) = split_directory(&name[..name.len() - ".ovf".len()]);
            Self::from_ovf(&ovf_file, chosen_disks, &SearchLocation::archive_subdirectory(members, ovf_directory), stem)
        } else if has_extension("ovf") {
            Self::from_ovf(&file, chosen_disks, &parent_directory(), &stem)
        } else if has_extension("conf") {
            Self::from_proxmox(&file, chosen_disks, &parent_directory())
        } else if UNSUPPORTED_EXTENSIONS.iter().any(|extension| has_extension(extension)) {
            bail!("{display_path} is not a disk image: import an export of the VM (.ova), or its disk");
        } else {
            let disk = Disk { id: "disk".to_owned(), source: stem.clone(), ..Disk::default() };
            let vm = Vm { disks: vec![disk], ..Vm::default() };
            Ok(Self { vm, disks: vec![Some(file.clone())], checksums: Vec::new() })
        };
        let mut source = source.map_err(|error| anyhow!("{display_path} {error:#}"))?;
        ensure!(source.disks.first().is_some_and(Option::is_some), "{display_path} has no disk with content");
        if let Some(unknown_id) = chosen_disks.keys().find(|id| source.vm.disks.iter().all(|disk| disk.id != **id)) {
            let disk_ids: Vec<&str> = source.vm.disks.iter().map(|disk| disk.id.as_str()).collect();
            bail!("the VM has no disk {unknown_id:?}: it has {disk_ids:?}");
        }
        for (disk, file) in source.vm.disks.iter_mut().zip(&source.disks) {
            let Some(file) = file else { continue };
            // Skip the size check for a file that the user has chosen, or that is in the same archive as its
            // description.
            if chosen_disks.contains_key(&disk.id) || file.archive_range.is_some() {
                disk.size = None;
            }
        }
        if source.vm.name.is_empty() {
            source.vm.name = stem;
        }
        Ok(source)
    }

    /// Reads a VM from its OVF description, and its checksums from the manifest `STEM.mf`, if there is one.
    fn from_ovf(description: &SourceFile, chosen_disks: &Map, location: &SearchLocation, stem: &str) -> Result<Self> {
        let vm = ovf::read(&description.read_text()?)?;
        let disks = locate_disks(&vm, chosen_disks, |disk| {
            // The OVF standard requires URL-encoded file names, but not all exporters encode them. So try the name as
            // it is written, and then its last segment in decoded form.
            location
                .find_file(&disk.source)
                .or_else(|| location.find_file(&basalt_client::Path::last_segment_of(&disk.source)))
        })?;
        let checksums = match location.find_file(&format!("{stem}.mf")) {
            Some(file) => {
                manifest::read(&file.read_text()?, |name| location.find_file(name)).context("has a wrong manifest")?
            }
            None => Vec::new(),
        };
        Ok(Self { vm, disks, checksums })
    }

    /// Reads a VM from its Proxmox configuration, which names volumes instead of files.
    fn from_proxmox(description: &SourceFile, chosen_disks: &Map, location: &SearchLocation) -> Result<Self> {
        let vm = proxmox::read(&description.read_text()?)?;
        let disks = locate_disks(&vm, chosen_disks, |disk| {
            let volume = disk.source.rsplit([':', '/']).next().unwrap_or_default();
            let names = DISK_EXTENSIONS.iter().map(|extension| format!("{volume}{extension}"));
            // `vma extract`, which unpacks a Proxmox backup, names the disks `disk-drive-ID.raw`.
            names.chain([format!("disk-drive-{}.raw", disk.id)]).find_map(|name| location.find_file(&name))
        })?;
        Ok(Self { vm, disks, checksums: Vec::new() })
    }
}

/// Returns the file of each disk: the one that the user has given, or else the result of `find`.
fn locate_disks(
    vm: &Vm,
    chosen_disks: &Map,
    find: impl Fn(&Disk) -> Option<SourceFile>,
) -> Result<Vec<Option<SourceFile>>> {
    let locate_disk = |disk: &Disk| match chosen_disks.get(&disk.id) {
        Some(file) => SourceFile::from_user_path(Path::new(file)).context("needs a disk").map(Some),
        None if disk.source.is_empty() => Ok(None),
        None => find(disk).map(Some).with_context(|| {
            let Disk { id, source, .. } = disk;
            format!("needs the disk {source:?}, which is not there: specify its location with --disk {id}=FILE")
        }),
    };
    let files = vm.disks.iter().map(locate_disk).collect::<Result<Vec<_>>>()?;
    let disks_with_files = || vm.disks.iter().zip(&files).filter_map(|(disk, file)| Some((disk, file.as_ref()?)));
    // Proxmox volumes on different storages may have the same name. Refuse two such disks if both match one file.
    for (disk, file) in disks_with_files().rev().filter(|(disk, _)| !chosen_disks.contains_key(&disk.id)) {
        if let Some((other_disk, _)) = disks_with_files()
            .find(|(other_disk, other_file)| other_disk.source != disk.source && other_file.is_same_file(file))
        {
            let Disk { id, source, .. } = disk;
            bail!(
                "needs the disk {source:?}, but the file of that name also matches {} ({:?}): specify its \
                 location with --disk {id}=FILE",
                other_disk.id,
                other_disk.source
            );
        }
    }
    Ok(files)
}

/// Checks that the disk in `file` has the size that the description states.
pub(super) fn check_size(disk: &Disk, file: &Path, size: u64) -> Result<()> {
    let Some(described_size) = disk.size.filter(|described_size| described_size.abs_diff(size) >= SIZE_TOLERANCE)
    else {
        return Ok(());
    };
    let id = &disk.id;
    let file = file.display();
    let [size, described_size] = [size, described_size].map(output::format_bytes);
    bail!(
        "{file} contains a disk of {size}, but {id} is {described_size}: specify the correct file, or confirm this \
         one, with --disk {id}=FILE"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVF: &str = include_str!("ovf/virtualbox.ovf");

    fn write(directory: &Path, files: &[(&str, &str)]) {
        for (name, content) in files {
            std::fs::write(directory.join(name), content).unwrap();
        }
    }

    fn read(path: &Path, given: &[(&str, &str)]) -> Result<SourceVm, String> {
        let given = given.iter().map(|(id, file)| ((*id).to_owned(), (*file).to_owned())).collect();
        SourceVm::read(path, &given).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn an_archive_has_all_its_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lab.ova");
        let pack = |files: &[(&str, &str)]| {
            let mut builder = tar::Builder::new(std::fs::File::create(&path).unwrap());
            for (name, content) in files {
                let mut header = tar::Header::new_ustar();
                header.set_size(content.len() as u64);
                builder.append_data(&mut header, name, content.as_bytes()).unwrap();
            }
            builder.into_inner().unwrap();
        };
        let sum = "SHA1(lab-disk001.vmdk)= 00";
        let disk = "lab-disk001.vmdk";
        pack(&[("lab.ovf", OVF), ("lab.mf", sum), (disk, "data")]);
        let source = read(&path, &[]).unwrap();
        assert_eq!((source.vm.name.as_str(), source.checksums.len()), ("lab", 1));
        assert_eq!(source.disks[0].as_ref().unwrap().read_text().unwrap(), "data");
        // The files may be in a directory of the archive, be packed on macOS, and have names in another case.
        pack(&[("a/._lab.ovf", "x"), ("a/lab.OVF", OVF), ("a/LAB.MF", sum), ("a/Lab-disk001.vmdk", "data")]);
        let source = read(&path, &[]).unwrap();
        assert_eq!(
            (source.disks[0].as_ref().unwrap().read_text().unwrap().as_str(), source.checksums.len()),
            ("data", 1)
        );
        // A disk that is missing from the archive is not looked for beside the archive.
        pack(&[("lab.ovf", OVF)]);
        write(directory.path(), &[(disk, "other")]);
        assert!(read(&path, &[]).unwrap_err().contains("\"lab-disk001.vmdk\", which is not there"));
        pack(&[(disk, "data")]);
        assert!(read(&path, &[]).unwrap_err().ends_with("has no .ovf"));
    }

    #[test]
    fn a_description_names_files_beside_it() {
        let outer = tempfile::tempdir().unwrap();
        let directory = outer.path().join("lab");
        std::fs::create_dir(&directory).unwrap();
        write(outer.path(), &[("secret", "data")]);
        write(&directory, &[("my lab.vmdk", "data")]);
        for (name, is_there) in [
            ("my lab.vmdk", true),
            ("my%20lab.vmdk", true),
            ("../secret", false),
            ("..%2fsecret", false),
            ("/etc/hostname", false),
            ("https://example.org/disk.vmdk", false),
        ] {
            write(&directory, &[("lab.ovf", &OVF.replace("lab-disk001.vmdk", name))]);
            assert_eq!(read(&directory.join("lab.ovf"), &[]).is_ok(), is_there, "{name}");
        }
    }

    #[test]
    fn descriptions_are_read_as_editors_save_them() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), &[("lab-disk001.vmdk", "data")]);
        for (name, text) in [("lab.ovf", OVF), ("100.CONF", "name: lab \n\nmemory: 2048\nscsi0: a:lab-disk001")] {
            let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let wide = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.replace('\n', "\r").into_bytes(), marked.into_bytes(), wide] {
                std::fs::write(directory.path().join(name), bytes).unwrap();
                let vm = read(&directory.path().join(name), &[]).unwrap().vm;
                assert_eq!((vm.name.as_str(), vm.memory_bytes, vm.disks.len()), ("lab", Some(2 << 30), 1), "{name}");
            }
            std::fs::write(directory.path().join(name), [text.as_bytes(), b"\n\xe9"].concat()).unwrap();
            let refused = read(&directory.path().join(name), &[]).unwrap_err();
            assert!(refused.contains("save it as UTF-8"), "{refused}");
        }
    }

    #[test]
    fn other_descriptions_do_not_pass_for_disks() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), &[("web.vmx", "memsize = \"512\""), ("web.img", "data")]);
        assert!(read(&directory.path().join("web.vmx"), &[]).unwrap_err().contains(".ova"));
        assert_eq!(read(&directory.path().join("web.img"), &[]).unwrap().vm.name, "web");
    }

    #[test]
    fn disks_of_proxmox_are_given_or_beside() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("100.conf");
        let text = "memory: 512\nscsi0: lvm:vm-100-disk-0,size=1G\nscsi1: local:100/vm-100-disk-1.qcow2\nscsi2: a:b";
        write(directory.path(), &[("100.conf", text), ("vm-100-disk-1.qcow2", "1"), ("disk-drive-scsi2.raw", "2")]);
        let other = directory.path().join("other");
        std::fs::write(&other, "0").unwrap();
        let source = read(&path, &[("scsi0", other.to_str().unwrap())]).unwrap();
        let found: Vec<_> = source.disks.iter().flatten().map(|disk| disk.read_text().unwrap()).collect();
        assert_eq!((found.concat().as_str(), source.vm.name.as_str()), ("012", "100"));
        assert!(read(&path, &[]).unwrap_err().contains("--disk scsi0=FILE"));
        let twice = [("scsi0", other.to_str().unwrap()), ("scsi7", "x")];
        assert!(read(&path, &twice).unwrap_err().contains("no disk \"scsi7\""));
    }
}
