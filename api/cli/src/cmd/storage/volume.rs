//! `basalt storage volume`: volumes that users make and attach to instances.
//!
//! A pool also holds the root volumes of instances, and unpacked images. Read-only commands accept these with a type
//! prefix: `container/web`.

mod attach;
mod between;
mod copy;
mod create;
mod export;
mod file;
mod info;
mod list;
mod location;
mod snapshot;

use std::str::FromStr;

use anyhow::{Result, bail};
use basalt_client::Path;
use basalt_types::volume::{Snapshot, Volume};
use clap::{Args, Subcommand};

use crate::cmd::device::{self, Owner};
use crate::cmd::object::{self, Keyed};
use crate::cmd::property::{Key, Pairs};
use crate::context::Context;

/// Types of volumes. Users create only custom volumes.
const KINDS: [&str; 4] = [CUSTOM, "container", "virtual-machine", "image"];
const CUSTOM: &str = "custom";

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
    #[command(mut_args(device::of_profile))]
    AttachProfile(attach::Attach),
    /// Detach a volume from an instance; its files are kept
    Detach(attach::Detach),
    /// Detach a volume from the instances of a profile
    #[command(mut_args(device::of_profile))]
    DetachProfile(attach::Detach),
    /// Edit a volume or snapshot as YAML
    Edit(VolumeArgs),
    /// Print the value of a key
    Get {
        #[command(flatten)]
        chosen: VolumeArgs,
        #[command(flatten)]
        key: Key,
    },
    /// Set keys, such as size=20GiB or snapshots.schedule=@daily
    Set {
        #[command(flatten)]
        chosen: VolumeArgs,
        #[command(flatten)]
        pairs: Pairs,
    },
    /// Unset a key
    Unset {
        #[command(flatten)]
        chosen: VolumeArgs,
        #[command(flatten)]
        key: Key,
    },
    /// Rename a volume; it stays attached to its instances, which must not be running
    Rename {
        #[command(flatten)]
        of: Custom,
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

// The volume of a command. A doc comment here would replace the description of the command.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    pool: String,
    /// Custom volume; for volumes of instances and images, prefix the type, such as container/web
    #[arg(value_name = "[TYPE/]VOLUME[/SNAPSHOT]")]
    volume: Name,
    #[command(flatten)]
    location: Location,
}

// A custom volume.
#[derive(Debug, Args)]
pub(crate) struct Custom {
    pool: String,
    volume: String,
    #[command(flatten)]
    location: Location,
}

// The member of a volume.
#[derive(Debug, Args)]
pub(crate) struct Location {
    /// Member that has the volume, if the name is ambiguous
    #[arg(long = "target", id = "member", value_name = "MEMBER")]
    target: Option<String>,
}

/// `[TYPE/]VOLUME[/SNAPSHOT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Name {
    kind: String,
    volume: String,
    snapshot: Option<String>,
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = match text.split_once('/') {
            Some((kind, name)) if KINDS.contains(&kind) => (kind, name),
            _ => (CUSTOM, text),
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

impl Location {
    /// Adds the member to a path.
    fn of(&self, path: Path) -> Path {
        path.with_some("target", self.target.as_deref())
    }
}

impl Custom {
    fn path(&self) -> Path {
        self.location.of(Path::volumes(&self.pool).segment(&self.volume))
    }
}

impl VolumeArgs {
    fn path(&self) -> Path {
        let volume = Path::volumes_of_kind(&self.pool, &self.volume.kind).segment(&self.volume.volume);
        self.location.of(match &self.volume.snapshot {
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
        Command::Show(chosen) if chosen.is_snapshot() => object::show::<Snapshot>(&client, chosen.path()).await,
        Command::Show(chosen) => object::show::<Volume>(&client, chosen.path()).await,
        Command::Info(chosen) => info::info(&client, &chosen).await,
        Command::Create(args) => create::create(context, &client, args).await,
        Command::Import(args) => Box::pin(create::import(context, &client, args)).await,
        Command::Export(args) => Box::pin(export::export(context, &client, args)).await,
        Command::Attach(args) => attach::attach(&client, args, Owner::Instance).await,
        Command::AttachProfile(args) => attach::attach(&client, args, Owner::Profile).await,
        Command::Detach(args) => attach::detach(&client, args, Owner::Instance).await,
        Command::DetachProfile(args) => attach::detach(&client, args, Owner::Profile).await,
        Command::Edit(chosen) if chosen.is_snapshot() => object::edit(context, chosen.path(), snapshot::editable).await,
        Command::Edit(chosen) => Volume::edit(context, chosen.path()).await,
        Command::Get { chosen, key } if chosen.is_snapshot() => {
            object::get::<Snapshot>(&client, chosen.path(), &key).await
        }
        Command::Get { chosen, key } => object::get::<Volume>(&client, chosen.path(), &key).await,
        Command::Set { chosen, pairs } => {
            if chosen.is_snapshot() && pairs.keys(&client, chosen.path()).await?.is_none() {
                return Ok(());
            }
            refuse_snapshot(&chosen)?;
            object::set::<Volume>(&client, chosen.path(), &pairs).await
        }
        Command::Unset { chosen, key } => {
            if chosen.is_snapshot() && key.unset(&client, chosen.path()).await? {
                return Ok(());
            }
            refuse_snapshot(&chosen)?;
            object::unset::<Volume>(&client, chosen.path(), &key).await
        }
        Command::Rename { of, new_name } => object::rename(&client, of.path(), &new_name).await,
        Command::Copy(args) => copy::copy(context, &client, args).await,
        Command::Move(args) => copy::relocate(context, &client, args).await,
        Command::Delete(chosen) => {
            let label = match &chosen.volume.snapshot {
                Some(snapshot) => format!("snapshot {snapshot}"),
                None => format!("storage volume {}", chosen.volume.volume),
            };
            object::delete(context, chosen.path(), &label).await
        }
        Command::Snapshot(command) => Box::pin(snapshot::run(context, &client, command)).await,
        Command::File(command) => Box::pin(file::run(context, &client, command)).await,
    }
}

/// Refuses to change the keys of a snapshot, which record the configuration of its volume at that time.
fn refuse_snapshot(chosen: &VolumeArgs) -> Result<()> {
    match &chosen.volume.snapshot {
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
            let Name { kind, volume, snapshot } = text.parse().ok()?;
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
