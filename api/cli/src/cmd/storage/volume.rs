//! `basalt storage volume`: manages custom volumes, which users create and attach to instances.
//!
//! A pool also holds the root volumes of instances, and unpacked images. Read-only commands accept these with a type
//! prefix: `container/web`.

mod attach;
// Copies and moves between clusters.
mod between;
mod copy;
mod create;
mod export;
mod file;
mod info;
mod list;
// The source and the target of a copy or move.
mod location;
mod snapshot;

use std::str::FromStr;

use anyhow::{Result, bail};
use basalt_client::Path;
use basalt_types::volume::{Snapshot, Volume};
use clap::{Args, Subcommand};

use crate::cmd::device::{self, DeviceParent};
use crate::cmd::object::{self, Configurable};
use crate::cmd::property::{Key, Pairs};
use crate::context::Context;

/// Types of volumes. Users create only custom volumes.
const VOLUME_TYPES: [&str; 4] = [CUSTOM_VOLUME_TYPE, "container", "virtual-machine", "image"];
const CUSTOM_VOLUME_TYPE: &str = "custom";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the volumes of a pool and their snapshots
    #[command(visible_alias = "ls")]
    List(list::List),
    /// Print a volume or snapshot as YAML
    Show(VolumeArgs),
    /// Show the disk usage, users and snapshots of a volume
    Info(VolumeArgs),
    /// Create an empty volume
    ///
    /// A filesystem volume is a directory in the instances that it is attached to; several can share it. A block volume is
    /// one more disk of a virtual machine.
    ///
    /// Reads YAML from standard input if that is not a terminal.
    Create(create::Create),
    /// Create a volume from a backup file, or from an ISO image for booting virtual machines
    Import(create::Import),
    /// Export a volume and its snapshots to a backup file
    Export(export::Export),
    /// Attach a volume to an instance, running or stopped
    ///
    /// For example, `basalt storage volume attach default data web /srv/data` shows the files of the volume data in
    /// /srv/data of the instance web. `basalt config device set web data readonly=true` then protects them from web.
    Attach(attach::Attach),
    /// Attach a volume to the instances of a profile
    #[command(mut_args(device::use_profile_placeholder))]
    AttachProfile(attach::Attach),
    /// Detach a volume from an instance; its files are kept
    Detach(attach::Detach),
    /// Detach a volume from the instances of a profile
    #[command(mut_args(device::use_profile_placeholder))]
    DetachProfile(attach::Detach),
    /// Edit a volume or snapshot as YAML
    Edit(VolumeArgs),
    /// Print the value of a key
    Get {
        #[command(flatten)]
        selection: VolumeArgs,
        #[command(flatten)]
        key: Key,
    },
    /// Set keys, such as size=20GiB or snapshots.schedule=@daily
    Set {
        #[command(flatten)]
        selection: VolumeArgs,
        #[command(flatten)]
        pairs: Pairs,
    },
    /// Unset a key
    Unset {
        #[command(flatten)]
        selection: VolumeArgs,
        #[command(flatten)]
        key: Key,
    },
    /// Rename a volume; it stays attached to its instances, which must not be running
    Rename {
        #[command(flatten)]
        volume_args: CustomVolumeArgs,
        new_name: String,
    },
    /// Copy a volume or one of its snapshots, or update an earlier copy
    #[command(visible_alias = "cp")]
    Copy(copy::Copy),
    /// Move a volume to another pool, project, member or cluster
    #[command(visible_alias = "mv")]
    Move(copy::Move),
    /// Delete an unused volume and its snapshots
    #[command(visible_alias = "rm")]
    Delete(VolumeArgs),
    /// Manage volume snapshots
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Copy, edit and list files in volumes, attached or not
    #[command(subcommand)]
    File(file::Command),
}

// The arguments that select the volume of a command. This is not a doc comment, because clap would show that instead
// of the command's description.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    pool: String,
    /// Custom volume; for volumes of instances and images, prefix the type, such as container/web
    #[arg(value_name = "[TYPE/]VOLUME[/SNAPSHOT]")]
    volume: VolumeName,
    #[command(flatten)]
    location: MemberArgs,
}

// The arguments that select a custom volume.
#[derive(Debug, Args)]
pub(crate) struct CustomVolumeArgs {
    pool: String,
    volume: String,
    #[command(flatten)]
    location: MemberArgs,
}

// The option that names the member on which a volume is stored.
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// Member that has the volume, if the name is ambiguous
    #[arg(long = "target", id = "member", value_name = "MEMBER")]
    target: Option<String>,
}

/// `[TYPE/]VOLUME[/SNAPSHOT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct VolumeName {
    kind: String,
    volume: String,
    snapshot: Option<String>,
}

impl FromStr for VolumeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = match text.split_once('/') {
            Some((kind, name)) if VOLUME_TYPES.contains(&kind) => (kind, name),
            _ => (CUSTOM_VOLUME_TYPE, text),
        };
        let (volume, snapshot) = match name.split_once('/') {
            Some((volume, snapshot)) => (volume, Some(snapshot)),
            None => (name, None),
        };
        if volume.is_empty() || snapshot.is_some_and(|snapshot| snapshot.is_empty() || snapshot.contains('/')) {
            return Err("expected [TYPE/]VOLUME[/SNAPSHOT], such as data, data/snap0 or container/web".into());
        }
        Ok(Self { kind: kind.to_owned(), volume: volume.to_owned(), snapshot: snapshot.map(str::to_owned) })
    }
}

impl MemberArgs {
    /// Adds the member to an API path, as the query parameter `target`.
    fn add_to_path(&self, path: Path) -> Path {
        path.with_optional_query("target", self.target.as_deref())
    }
}

impl CustomVolumeArgs {
    fn path(&self) -> Path {
        self.location.add_to_path(Path::volumes(&self.pool).segment(&self.volume))
    }
}

impl VolumeArgs {
    fn path(&self) -> Path {
        let volume = Path::volumes_of_kind(&self.pool, &self.volume.kind).segment(&self.volume.volume);
        self.location.add_to_path(match &self.volume.snapshot {
            Some(snapshot) => volume.segment("snapshots").segment(snapshot),
            None => volume,
        })
    }

    fn is_snapshot(&self) -> bool {
        self.volume.snapshot.is_some()
    }
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(args) => list::list(&client, &args).await,
        Command::Show(selection) if selection.is_snapshot() => {
            object::show::<Snapshot>(&client, selection.path()).await
        }
        Command::Show(selection) => object::show::<Volume>(&client, selection.path()).await,
        Command::Info(selection) => info::info(&client, &selection).await,
        Command::Create(args) => create::create(context, &client, args).await,
        Command::Import(args) => Box::pin(create::import(context, &client, args)).await,
        Command::Export(args) => Box::pin(export::export(context, &client, args)).await,
        Command::Attach(args) => attach::attach(&client, args, DeviceParent::Instance).await,
        Command::AttachProfile(args) => attach::attach(&client, args, DeviceParent::Profile).await,
        Command::Detach(args) => attach::detach(&client, args, DeviceParent::Instance).await,
        Command::DetachProfile(args) => attach::detach(&client, args, DeviceParent::Profile).await,
        Command::Edit(selection) if selection.is_snapshot() => {
            object::edit(context, selection.path(), snapshot::editable_fields).await
        }
        Command::Edit(selection) => Volume::edit(context, selection.path()).await,
        Command::Get { selection, key } if selection.is_snapshot() => {
            object::get::<Snapshot>(&client, selection.path(), &key).await
        }
        Command::Get { selection, key } => object::get::<Volume>(&client, selection.path(), &key).await,
        Command::Set { selection, pairs } => {
            // A snapshot's properties, such as its description, can be changed, but not its configuration keys. With
            // `--property`, `keys_or_set_properties` sets the properties and returns `None`.
            if selection.is_snapshot() && pairs.keys_or_set_properties(&client, selection.path()).await?.is_none() {
                return Ok(());
            }
            check_not_snapshot(&selection)?;
            object::set::<Volume>(&client, selection.path(), &pairs).await
        }
        Command::Unset { selection, key } => {
            if selection.is_snapshot() && key.unset_if_property(&client, selection.path()).await? {
                return Ok(());
            }
            check_not_snapshot(&selection)?;
            object::unset::<Volume>(&client, selection.path(), &key).await
        }
        Command::Rename { volume_args, new_name } => object::rename(&client, volume_args.path(), &new_name).await,
        Command::Copy(args) => copy::copy(context, &client, args).await,
        Command::Move(args) => copy::relocate(context, &client, args).await,
        Command::Delete(selection) => {
            let label = match &selection.volume.snapshot {
                Some(snapshot) => format!("snapshot {snapshot}"),
                None => format!("storage volume {}", selection.volume.volume),
            };
            object::delete(context, selection.path(), &label).await
        }
        Command::Snapshot(command) => Box::pin(snapshot::run(context, &client, command)).await,
        Command::File(command) => Box::pin(file::run(context, &client, command)).await,
    }
}

/// Refuses to change the keys of a snapshot, which record its volume's configuration when the snapshot was taken.
fn check_not_snapshot(selection: &VolumeArgs) -> Result<()> {
    match &selection.volume.snapshot {
        Some(_) => bail!(
            "the keys of a snapshot cannot be changed; use `set --property description=TEXT` to set its description"
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_may_have_a_type_and_a_snapshot() {
        let read = |text: &str| {
            let VolumeName { kind, volume, snapshot } = text.parse().ok()?;
            Some((kind, volume, snapshot.unwrap_or_default()))
        };
        let is =
            |kind: &str, volume: &str, snapshot: &str| Some((kind.to_owned(), volume.to_owned(), snapshot.to_owned()));
        assert_eq!(read("data"), is("custom", "data", ""));
        assert_eq!(read("data/snap0"), is("custom", "data", "snap0"));
        assert_eq!(read("container/web/snap0"), is("container", "web", "snap0"));
        assert_eq!(read("custom/image"), is("custom", "image", ""));
        assert_eq!(read("image"), is("custom", "image", ""));
        assert_eq!([read(""), read("data/"), read("custom/"), read("a/b/c")], [None, None, None, None]);
    }
}
