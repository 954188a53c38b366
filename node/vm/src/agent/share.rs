//! Writes the configuration share: the directory that a VM mounts as `config`, laid out as images for Incus and LXD
//! expect it. In this file, "the agent" is always the guest agent.
//!
//! ```text
//!   incus-agent, lxd-agent         the guest agent from the host's package, and a link to it with the other name
//!   agent.crt, agent.key           the guest agent's certificate and key
//!   server.crt                     the host's certificate, the only one that the guest agent accepts
//!   agent.conf                     the settings of the guest API
//!   agent-mounts.json              the host directories to mount
//!   files/                         the rendered templates of the image
//!   nics/                          the names for the guest's interfaces
//!   install.sh, systemd/, udev/    for images that do not start a guest agent themselves
//! ```
//! The share is stored on the VM's volume. Unchanged files are not written again, so that its snapshots stay small.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Component, Path, PathBuf};

use basalt_runtime::{block_in_place, fs, ignore_missing};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::calls::GuestApiSettings;
use super::keys::Keys;

/// The paths at which the packages `incus-agent` and `lxd-agent` install the agent, in order of preference.
const PROGRAMS: &[&str] = &["/usr/libexec/incus/incus-agent", "/usr/bin/lxd-agent"];
/// The share has the agent under both names, as images for Incus and LXD look for different ones.
const PROGRAM_NAMES: [&str; 2] = ["incus-agent", "lxd-agent"];

/// Name of the file, among the templates, that says where each one goes.
pub const METADATA: &str = "metadata.yaml";

/// Name of the file with the guest API settings.
const ACCESS_FILE: &str = "agent.conf";

/// Where cloud-init looks for new data.
const CLOUD_INIT: &str = "/var/lib/cloud/";

const MODE_READ_ONLY: u32 = 0o400;
const MODE_EXECUTABLE: u32 = 0o500;
const MODE_DIRECTORY: u32 = 0o700;

/// Files that install the agent in images that do not start one themselves: path, mode and content of each.
const INSTALLER: &[(&str, u32, &str)] = &[
    ("install.sh", MODE_EXECUTABLE, include_str!("guest/install.sh")),
    ("systemd/incus-agent.service", MODE_READ_ONLY, include_str!("guest/incus-agent.service")),
    ("systemd/incus-agent-setup", MODE_EXECUTABLE, include_str!("guest/incus-agent-setup")),
    ("udev/99-incus-agent.rules", MODE_READ_ONLY, include_str!("guest/99-incus-agent.rules")),
];

/// Why the share could not be written.
#[derive(Debug, thiserror::Error)]
pub enum ShareError {
    #[error("this host has no agent for virtual machines: install the package incus-agent or lxd-agent")]
    AgentNotInstalled,
    /// The name would escape the directory.
    #[error("{0:?} is not a valid template name")]
    InvalidTemplateName(String),
    #[error("cannot write {}", .path.display())]
    File { path: PathBuf, source: io::Error },
}

/// Returns the path of the guest agent that is installed on the host.
pub fn find_agent_program() -> Result<&'static Path, ShareError> {
    PROGRAMS.iter().map(Path::new).find(|path| fs::is_file(path)).ok_or(ShareError::AgentNotInstalled)
}

/// Files that the agent writes into its guest when it starts.
#[derive(Debug, Clone, Copy)]
pub struct Templates<'a> {
    /// The image's `metadata.yaml`, which says where each file goes.
    pub metadata: &'a [u8],
    /// The rendered templates that the image wants written at this start of the VM, by name.
    pub rendered: &'a BTreeMap<String, Vec<u8>>,
}

/// A host directory that the agent mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Mount {
    /// Mount tag of the 9p or virtiofs device.
    pub source: String,
    /// Path in the guest.
    pub target: String,
    /// `9p` or `virtiofs`.
    pub fstype: String,
    pub options: Vec<String>,
}

/// An interface that the agent names when it starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NamedInterface {
    pub device_name: String,
    pub nic_name: String,
    pub mac_address: String,
    /// 0 keeps the interface's MTU.
    pub mtu: u32,
}

/// Contents of the share.
#[derive(Debug, Clone, Copy)]
pub struct Share<'a> {
    /// The path of the guest agent on the host, from `find_agent_program`.
    pub agent_program: &'a Path,
    /// The TLS certificates and keys of the guest agent (`agent`) and of the host, which is its `client`.
    pub keys: &'a Keys,
    pub templates: Option<Templates<'a>>,
    pub mounts: &'a [Mount],
    pub interfaces: &'a [NamedInterface],
    /// Whether programs in the guest can call the host.
    pub has_guest_api: bool,
    /// User and group of the engine, which reads the directory on behalf of the guest.
    pub engine_uid_and_gid: (u32, u32),
}

impl Share<'_> {
    /// Brings the directory up to date. This does blocking I/O, and may copy the agent program of several megabytes.
    ///
    /// Fails if a file cannot be written, or the name of a template is invalid.
    pub fn write(&self, directory: &Path) -> Result<(), ShareError> {
        let owner = self.engine_uid_and_gid;
        let root = Directory { path: directory.to_owned(), uid_and_gid: owner };
        root.make()?;
        root.copy_program(self.agent_program)?;
        root.write_file("agent.crt", MODE_READ_ONLY, self.keys.agent.certificate.as_bytes())?;
        root.write_file("agent.key", MODE_READ_ONLY, self.keys.agent.key.as_bytes())?;
        root.write_file("server.crt", MODE_READ_ONLY, self.keys.client.certificate.as_bytes())?;
        root.write_access(&GuestApiSettings::new(self.keys, self.has_guest_api))?;
        root.write_mounts(self.mounts)?;
        for (path, mode, text) in INSTALLER {
            let path = Path::new(path);
            let subdirectory = root.make_subdirectory(path.parent().unwrap_or(Path::new("")))?;
            subdirectory.write_file(&path.file_name().unwrap_or_default().to_string_lossy(), *mode, text.as_bytes())?;
        }
        self.write_interfaces(&root.make_subdirectory(Path::new("nics"))?)?;
        self.write_templates(&root.make_subdirectory(Path::new("files"))?)
    }

    fn write_interfaces(&self, directory: &Directory) -> Result<(), ShareError> {
        let file_name = |interface: &NamedInterface| format!("{}.json", interface.device_name.replace('/', "%2F"));
        let interfaces_by_file: BTreeMap<String, &NamedInterface> =
            self.interfaces.iter().map(|interface| (file_name(interface), interface)).collect();
        directory.keep_only(&interfaces_by_file.keys().map(String::as_str).collect())?;
        interfaces_by_file.iter().try_for_each(|(name, interface)| directory.write_json(name, interface))
    }

    /// Replaces the templates of the last start by those due at this one.
    fn write_templates(&self, files: &Directory) -> Result<(), ShareError> {
        let mut contents_by_file = BTreeMap::new();
        if let Some(templates) = self.templates {
            contents_by_file.insert(METADATA.to_owned(), templates.metadata);
            for (name, rendered) in templates.rendered {
                let mut parts = Path::new(name).components();
                let (Some(Component::Normal(_)), None) = (parts.next(), parts.next()) else {
                    return Err(ShareError::InvalidTemplateName(name.clone()));
                };
                contents_by_file.insert(format!("{name}.out"), rendered);
            }
        }
        files.keep_only(&contents_by_file.keys().map(String::as_str).collect())?;
        contents_by_file.iter().try_for_each(|(name, content)| files.write_file(name, MODE_READ_ONLY, content))
    }
}

/// The properties of an image, read as text so that they stay as written: the release `22.10` is not the number 22.1.
#[derive(Deserialize)]
struct TextProperties {
    properties: Option<BTreeMap<String, Option<String>>>,
}

/// Marks the templates that the agent has already written as `create_only`, so that it writes them again only if their
/// files are missing. Call it when the guest reboots itself, because the agent then finds the same templates again.
///
/// The agent writes the templates before it serves requests. So if it `has_started_serving`, all templates are marked.
/// Those for cloud-init are always marked: after writing them, the agent reboots the guest before it starts serving.
pub fn mark_templates_written(share: &Path, has_started_serving: bool) -> Result<(), ShareError> {
    let path = share.join("files");
    let to_error = |source| ShareError::File { path: path.join(METADATA), source };
    let text = match fs::read_text(&path.join(METADATA)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result.map_err(to_error)?,
    };
    let yaml_error = |error: serde_saphyr::Error| to_error(io::Error::other(error));
    let mut metadata: Value = serde_saphyr::from_str(&text).map_err(yaml_error)?;
    let texts: TextProperties = serde_saphyr::from_str(&text).map_err(yaml_error)?;
    if let Some(properties) = texts.properties {
        metadata["properties"] = properties.into_iter().collect();
    }
    for (path, template) in metadata["templates"].as_object_mut().into_iter().flatten() {
        if has_started_serving || path.starts_with(CLOUD_INIT) {
            template["create_only"] = true.into();
        }
    }
    let owner = path.metadata().map_err(to_error)?;
    // JSON is valid YAML.
    let files = Directory { path: path.clone(), uid_and_gid: (owner.uid(), owner.gid()) };
    files.write_file(METADATA, MODE_READ_ONLY, metadata.to_string().as_bytes())
}

/// Replaces the list of directories that the agent mounts when it starts.
pub fn write_mounts(share: &Path, mounts: &[Mount]) -> Result<(), ShareError> {
    Directory::open(share)?.write_mounts(mounts)
}

/// Returns the guest API settings that the agent reads at its start. `None` if the host has no agent.
pub fn read_guest_api_access(share: &Path) -> Option<GuestApiSettings> {
    serde_json::from_slice(&fs::read(share.join(ACCESS_FILE)).ok()?).ok()
}

/// Replaces the guest API settings that the agent reads at its next start.
pub fn write_access(share: &Path, access: &GuestApiSettings) -> Result<(), ShareError> {
    Directory::open(share)?.write_access(access)
}

/// A directory that only the engine's user can enter.
struct Directory {
    path: PathBuf,
    uid_and_gid: (u32, u32),
}

impl Directory {
    /// Opens an existing share, whose new files get the same uid and gid as its directory.
    fn open(share: &Path) -> Result<Self, ShareError> {
        let to_error = |source| ShareError::File { path: share.to_owned(), source };
        let owner = fs::metadata(share).map_err(to_error)?;
        Ok(Directory { path: share.to_owned(), uid_and_gid: (owner.uid(), owner.gid()) })
    }

    fn error_for(&self, name: &str) -> impl Fn(io::Error) -> ShareError + use<> {
        let path = self.path.join(name);
        move |source| ShareError::File { path: path.clone(), source }
    }

    fn set_owner_and_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        block_in_place(|| {
            std::fs::set_permissions(path, Permissions::from_mode(mode))?;
            chown(path, Some(self.uid_and_gid.0), Some(self.uid_and_gid.1))
        })
    }

    fn make(&self) -> Result<(), ShareError> {
        let result = fs::create_dir_all(&self.path).and_then(|()| self.set_owner_and_mode(&self.path, MODE_DIRECTORY));
        result.map_err(self.error_for(""))
    }

    fn make_subdirectory(&self, name: &Path) -> Result<Directory, ShareError> {
        let directory = Directory { path: self.path.join(name), uid_and_gid: self.uid_and_gid };
        directory.make()?;
        Ok(directory)
    }

    fn write_file(&self, name: &str, mode: u32, content: &[u8]) -> Result<(), ShareError> {
        let path = self.path.join(name);
        let write = || {
            if fs::read(&path).is_ok_and(|old_content| old_content == content) {
                return self.set_owner_and_mode(&path, mode);
            }
            remove(&path)?;
            fs::write(&path, content)?;
            self.set_owner_and_mode(&path, mode)
        };
        write().map_err(self.error_for(name))
    }

    fn write_mounts(&self, mounts: &[Mount]) -> Result<(), ShareError> {
        self.write_json("agent-mounts.json", mounts)
    }

    fn write_access(&self, access: &GuestApiSettings) -> Result<(), ShareError> {
        self.write_json(ACCESS_FILE, access)
    }

    fn write_json<T: Serialize + ?Sized>(&self, name: &str, value: &T) -> Result<(), ShareError> {
        let text = serde_json::to_vec(value).map_err(|error| self.error_for(name)(error.into()))?;
        self.write_file(name, MODE_READ_ONLY, &text)
    }

    /// Copies the agent program if its size or modification time has changed. It is too large to compare its content.
    fn copy_program(&self, from: &Path) -> Result<(), ShareError> {
        let source_name = from.file_name().and_then(|name| name.to_str()).unwrap_or(PROGRAM_NAMES[0]);
        let (name, link) = if source_name == PROGRAM_NAMES[1] {
            (PROGRAM_NAMES[1], PROGRAM_NAMES[0])
        } else {
            (PROGRAM_NAMES[0], PROGRAM_NAMES[1])
        };
        let path = self.path.join(name);
        let copy = || {
            let source_metadata = from.metadata()?;
            let copy_metadata = path.symlink_metadata();
            let modified_at = source_metadata.modified()?;
            let is_up_to_date = |metadata: std::fs::Metadata| {
                metadata.is_file()
                    && metadata.len() == source_metadata.len()
                    && metadata.modified().is_ok_and(|time| time == modified_at)
            };
            if !copy_metadata.is_ok_and(is_up_to_date) {
                remove(&path)?;
                std::fs::copy(from, &path)?;
                // The time is set last, so that an incomplete copy counts as changed.
                File::options().write(true).open(&path)?.set_modified(modified_at)?;
            }
            self.set_owner_and_mode(&path, MODE_EXECUTABLE)?;
            let link = self.path.join(link);
            if !fs::read_link(&link).is_ok_and(|target| target == Path::new(name)) {
                remove(&link)?;
                symlink(name, &link)?;
            }
            Ok(())
        };
        copy().map_err(self.error_for(name))
    }

    fn keep_only(&self, names: &BTreeSet<&str>) -> Result<(), ShareError> {
        let remove_other_files = || {
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                if !entry.file_name().to_str().is_some_and(|name| names.contains(name)) {
                    remove(&entry.path())?;
                }
            }
            Ok(())
        };
        remove_other_files().map_err(self.error_for(""))
    }
}

fn remove(path: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(path))
}

#[cfg(test)]
mod tests;
