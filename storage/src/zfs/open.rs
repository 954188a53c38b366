//! Opens and removes ZFS pools. Opening finds, imports or creates the zpool, checks that it belongs to this member, and
//! creates the datasets that group volumes and images. This file calls those datasets directories. One of them,
//! `views`, holds temporary datasets, such as the clones through which snapshots are read.
//!
//! The owner of a pool is recorded in stamps, which are ZFS user properties of the pool's root dataset.

pub(super) mod grow;
// Takes over a pool whose state directory was lost.
pub(super) mod take;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basalt_model::{MemberName, PoolName, keys};
use basalt_runtime::fs;

use super::names::{DIRECTORIES, MEMBER, Names, POOL, STATE_DIR, path_text};
use super::run::{Zfs, is_missing};
use super::vdev::{PoolStorage, Source, read_storage};
use super::{Flavour, ZfsStore, argv, daemon, parse};
use crate::dir::make_directory;
use crate::memory::LocationRecord;
use crate::{Error, StorageHost, state_id};

pub(crate) use grow::grow;
pub(crate) use take::take_over;

/// Properties that are set on the directory datasets, so that all volumes inherit them regardless of the settings of
/// the root dataset. `volmode` cannot be set on each zvol instead: ZFS would expose the partitions of a new zvol before
/// it applies the property.
const INHERITED_PROPERTIES: [argv::Property<'_>; 3] = [("volmode", "dev"), ("acltype", "posixacl"), ("xattr", "sa")];

/// The member, state directory and pool name that a pool is stamped with, as ZFS user properties.
struct OwnerStamps {
    member: String,
    state_dir: String,
    pool: String,
}

/// Ownership of a pool, according to its stamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ownership {
    /// The stamps match this member, state directory and pool.
    Ours,
    /// The pool belongs to this member, but is stamped with a former path or name of the state directory.
    Moved,
    /// The pool belongs to another member, state directory or pool.
    Theirs,
    Unstamped,
}

impl OwnerStamps {
    fn stamps(&self) -> [argv::Property<'_>; 3] {
        [(MEMBER, &self.member), (STATE_DIR, &self.state_dir), (POOL, &self.pool)]
    }
}

struct PoolSetup {
    zfs: Zfs,
    /// The file, device or existing dataset that holds the pool.
    storage: PoolStorage,
    owner: OwnerStamps,
    /// The record in the state directory of where the pool was created.
    location_record: LocationRecord,
}

/// Opens the pool; creates it if it does not exist.
pub(super) async fn open(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<ZfsStore, Error> {
    let setup = PoolSetup::start(host, name, config).await?;
    if !setup.find_or_import().await? {
        // Refuse to create an empty pool where one was created before.
        setup.location_record.check_not_lost()?;
        setup.create_zpool().await?;
    }
    setup.take_ownership().await?;
    if let Err(error) = setup.storage.record_stable_disk_link(Path::new("/dev/disk")) {
        tracing::warn!(pool = %name, %error, "cannot remember the disk of a pool");
    }
    setup.create_directories().await?;
    let mount_directory = host.pool_dir(name);
    // Without idmapped mounts, a guest's root path is resolved with the guest's ids, so these directories must be
    // searchable by all users.
    let pools_directory = mount_directory.parent().unwrap_or(&mount_directory).to_owned();
    let subdirectory = |directory: &str| mount_directory.join(directory);
    let subdirectory_modes =
        [(subdirectory("instances"), 0o711), (subdirectory("images"), 0o700), (subdirectory("views"), 0o700)];
    let modes = [(pools_directory, 0o711), (mount_directory.clone(), 0o711)].into_iter().chain(subdirectory_modes);
    for (directory, mode) in modes {
        make_directory(&directory, mode).map_err(|error| setup.io_error("make directories", error))?;
    }
    let store = ZfsStore::new(setup.zfs, keys::pool::VOLUME_ZFS_BLOCKSIZE.of(config));
    store.update_mount_points().await?;
    store.remove_incomplete_images().await?;
    store.remove_leftover_views().await?;
    store.complete_interrupted_restores().await?;
    store.collect_garbage().await?;
    Ok(store)
}

/// Removes the pool unless it holds volumes.
pub(crate) async fn remove(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let setup = PoolSetup::start(host, name, config).await?;
    if setup.find_or_import().await? && setup.is_ours().await? {
        setup.destroy().await?;
    }
    setup.location_record.forget()?;
    setup.storage.remove().map_err(|error| setup.io_error("remove files", error))?;
    for directory in ["instances", "images", "views", ""] {
        setup.zfs.remove_directory(&host.pool_dir(name).join(directory)).await?;
    }
    Ok(())
}

impl PoolSetup {
    /// Reads the pool's configuration, and makes sure that ZFS is running.
    async fn start(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<Self, Error> {
        let storage = read_storage(host, name, config)?;
        // ZFS runs either in the kernel or as zfs-fuse.
        let flavour = Flavour::detect();
        let error_context = format!("pool {name}");
        daemon::ensure_running(&*host.runner, flavour, &error_context).await?;
        let owner = OwnerStamps {
            member: host.member_name.to_string(),
            state_dir: path_text(&host.state_dir),
            pool: name.to_string(),
        };
        let names = Names { root_dataset: storage.root_dataset().to_owned(), mount_directory: host.pool_dir(name) };
        let location = LocationRecord::new(host, name, storage.vdev().unwrap_or(Path::new(storage.root_dataset())));
        let zfs = Zfs { flavour, runner: host.runner.clone(), dataset_names: names, error_context };
        Ok(PoolSetup { zfs, storage, owner, location_record: location })
    }

    fn io_error(&self, step: &str, error: std::io::Error) -> Error {
        Error::io(&self.zfs.error_context, step, error)
    }

    fn invalid_error(&self, reason: String) -> Error {
        Error::invalid(&self.zfs.error_context, reason)
    }

    /// Whether the pool exists; imports it if necessary.
    async fn find_or_import(&self) -> Result<bool, Error> {
        let Some(vdev) = self.storage.vdev() else {
            let exists = self.zfs.exists(self.storage.root_dataset()).await?;
            return if exists {
                Ok(true)
            } else {
                Err(Error::not_found(format!("dataset {}", self.storage.root_dataset())))
            };
        };
        if self.is_imported().await? {
            return Ok(true);
        }
        let vdev = &self.current_vdev_path(vdev)?;
        if !fs::try_exists(vdev).map_err(|error| self.io_error("look for source", error))? {
            return match self.storage.source {
                Source::File { .. } => Ok(false),
                Source::Device(_) | Source::ExistingDataset(_) => Err(Error::not_found(path_text(vdev))),
            };
        }
        self.storage.prepare_import_directory(vdev).map_err(|error| self.io_error("prepare import", error))?;
        self.import(&self.storage.zpool, None).await
    }

    /// Imports a zpool from the vdev that is linked in the import directory, under a new name if one is given. Returns
    /// whether the zpool was found.
    ///
    /// Zpools are not exported at shutdown, and a reinstalled host has a new host ID. ZFS cannot distinguish such a
    /// host from a second host that shares the disk, where a forced import would destroy the zpool. So only the
    /// operator may force the import, unless the vdev is a file in this member's state directory.
    async fn import(&self, zpool: &str, new_name: Option<&str>) -> Result<bool, Error> {
        let import_command = |force| argv::import_pool(self.zfs.flavour, zpool, &self.storage.import_directory, force);
        let Err(error) = self.zfs.try_run(import_command(self.storage.is_in_state_dir()).args(new_name)).await else {
            return Ok(true);
        };
        let stderr = error.stderr();
        if stderr.contains("no such pool available") || stderr.contains("no pools available") {
            Ok(false)
        } else if stderr.contains("in use from another system") {
            Err(Error::Host {
                location: self.zfs.error_context.clone(),
                step: format!("zpool {zpool} was last used by another system"),
                source: format!("if no other host uses it now, run `{}` and try again", import_command(true)).into(),
            })
        } else {
            Err(self.zfs.command_error("import pool", error))
        }
    }

    /// Returns the path under which the vdev is found now. Disks can change their names at boot, so an existing pool
    /// uses the udev link that was recorded for its disk, if there is one. Otherwise the configured path is used.
    fn current_vdev_path(&self, vdev: &Path) -> Result<PathBuf, Error> {
        let was_created = self
            .location_record
            .was_created()
            .map_err(|error| self.io_error("look for its previous location", error))?;
        Ok(was_created.then(|| self.storage.recorded_stable_disk_link()).flatten().unwrap_or_else(|| vdev.to_owned()))
    }

    async fn is_imported(&self) -> Result<bool, Error> {
        match self.zfs.runner.run(argv::health(&self.storage.zpool)).await {
            Ok(output) => match output.stdout_text().trim() {
                "ONLINE" | "DEGRADED" => Ok(true),
                health => Err(Error::Host {
                    location: self.zfs.error_context.clone(),
                    step: format!("zpool {} is {health}", self.storage.zpool),
                    source: "see `zpool status`".into(),
                }),
            },
            Err(error) if is_missing(&error) => Ok(false),
            Err(error) => Err(self.zfs.command_error("look for pool", error)),
        }
    }

    /// Creates the zpool. An existing file is only used if it is empty, or if an earlier attempt was creating it.
    async fn create_zpool(&self) -> Result<(), Error> {
        let Some(vdev) = self.storage.vdev() else { return Ok(()) };
        let was_creation_started =
            self.storage.is_being_made().map_err(|error| self.io_error("look for mark", error))?;
        let length = match &self.storage.source {
            Source::File { path, .. } => fs::metadata(path).map_or(0, |metadata| metadata.len()),
            // `zpool create` itself refuses a device that holds data.
            Source::Device(_) | Source::ExistingDataset(_) => 0,
        };
        if length > 0 && !was_creation_started {
            return Err(self.invalid_error(format!(
                "{} exists but contains no zpool {}: restore it, or remove it to start over",
                vdev.display(),
                self.storage.zpool
            )));
        }
        self.storage
            .mark_as_being_made()
            .and_then(|()| self.storage.make_file())
            .map_err(|error| self.io_error("make file", error))?;
        let stamps = self.owner.stamps();
        let command = argv::create_pool(self.zfs.flavour, &self.storage.zpool, vdev, &stamps);
        self.zfs.run("create zpool", command).await?;
        tracing::info!(zpool = self.storage.zpool, vdev = %vdev.display(), "created a zpool");
        Ok(())
    }

    async fn read_stamps(&self) -> Result<parse::Properties, Error> {
        let properties = self.zfs.get(self.storage.root_dataset(), &[MEMBER, STATE_DIR, POOL]).await?;
        properties.ok_or_else(|| Error::not_found(format!("dataset {}", self.storage.root_dataset())))
    }

    async fn is_ours(&self) -> Result<bool, Error> {
        let properties = self.read_stamps().await?;
        Ok(matches!(self.ownership(&properties)?, Ownership::Ours | Ownership::Moved))
    }

    fn ownership(&self, properties: &parse::Properties) -> Result<Ownership, Error> {
        let owner = &self.owner;
        // The `POOL` stamp is set last. If it is missing, the dataset was never stamped, or stamping was interrupted.
        // `local_value` ignores inherited values.
        let Some(pool) = properties.local_value(POOL) else {
            let differs = |(name, value): &argv::Property<'_>| {
                properties.local_value(name).is_some_and(|stamped_value| stamped_value != *value)
            };
            return Ok(if owner.stamps().iter().any(differs) { Ownership::Theirs } else { Ownership::Unstamped });
        };
        let member = properties.local_value(MEMBER);
        let state_dir = properties.local_value(STATE_DIR).unwrap_or_default();
        // A loop file inside the state directory belongs to this member, even if it is stamped with another member
        // name.
        let is_same_member = member == Some(&owner.member) || self.storage.is_in_state_dir();
        if pool != owner.pool || !is_same_member {
            return Ok(Ownership::Theirs);
        }
        if member == Some(&owner.member) && state_dir == owner.state_dir {
            return Ok(Ownership::Ours);
        }
        let name = member.and_then(|name| MemberName::new(name).ok());
        // If the stamped state directory still exists and has the stamped member name, it was not moved. The current
        // state directory is then only a copy, and does not own the pool.
        let is_copy = name.map(|name| state_id::is_copy(Path::new(&owner.state_dir), Path::new(state_dir), &name));
        let is_copy =
            is_copy.transpose().map_err(|error| self.io_error("look for the pool's previous directory", error))?;
        Ok(if is_copy == Some(false) { Ownership::Moved } else { Ownership::Theirs })
    }

    /// Refuses a pool of another owner. Writes the stamps if the pool is an empty dataset that the operator supplied,
    /// or if the state directory was moved.
    async fn take_ownership(&self) -> Result<(), Error> {
        let properties = self.read_stamps().await?;
        match self.ownership(&properties)? {
            Ownership::Ours => {}
            Ownership::Moved => self.write_stamps().await?,
            Ownership::Theirs => return Err(self.invalid_error(self.foreign_owner_message(&properties))),
            Ownership::Unstamped => {
                let Source::ExistingDataset(root) = &self.storage.source else {
                    return Err(self.invalid_error(format!("zpool {} is not a Basalt pool", self.storage.zpool)));
                };
                if parse::children(&self.zfs.get_children(root, &["used"]).await?, root).next().is_some() {
                    return Err(self.invalid_error(format!("dataset {root} is not empty")));
                }
                self.location_record.check_not_lost()?;
                self.write_stamps().await?;
            }
        }
        self.location_record.save()?;
        self.storage.remove_creation_mark().map_err(|error| self.io_error("remove mark", error))
    }

    async fn write_stamps(&self) -> Result<(), Error> {
        for stamp in self.owner.stamps() {
            self.zfs.run("stamp dataset", argv::set(self.storage.root_dataset(), stamp)).await?;
        }
        Ok(())
    }

    fn foreign_owner_message(&self, properties: &parse::Properties) -> String {
        let stamp_value = |name| properties.local_value(name).unwrap_or("?");
        format!(
            "{} belongs to pool {} of member {} in {}; choose another with zfs.pool_name or source",
            self.storage.root_dataset(),
            stamp_value(POOL),
            stamp_value(MEMBER),
            stamp_value(STATE_DIR)
        )
    }

    async fn create_directories(&self) -> Result<(), Error> {
        let root = self.storage.root_dataset();
        let inherited_properties: &[argv::Property<'_>] =
            if self.zfs.flavour == Flavour::Kernel { &INHERITED_PROPERTIES } else { &[] };
        let names: Vec<&str> = inherited_properties.iter().map(|(name, _)| *name).chain(["used"]).collect();
        let datasets = self.zfs.get_children(root, &names).await?;
        for directory in DIRECTORIES.map(|directory| format!("{root}/{directory}")) {
            let Some(properties) = datasets.get(&directory) else {
                self.zfs.run("lay out", argv::create_parent_dataset(&directory, inherited_properties)).await?;
                continue;
            };
            // Earlier releases did not set these properties. A pool that is too full to set them must still open.
            for property in inherited_properties.iter().filter(|(name, _)| properties.local_value(name).is_none()) {
                if let Err(error) = self.zfs.try_run(argv::set(&directory, *property)).await {
                    tracing::warn!(dataset = directory, %error, "cannot set a property that volumes inherit");
                }
            }
        }
        Ok(())
    }

    async fn destroy(&self) -> Result<(), Error> {
        let root = self.storage.root_dataset();
        let instances = format!("{root}/instances");
        let datasets = self.zfs.get_all(root, &["used"]).await?;
        if parse::children(&datasets, &instances).next().is_some() {
            return Err(Error::Busy { object: self.zfs.error_context.clone(), why: "it holds volumes".into() });
        }
        // A zpool that Basalt created is destroyed entirely, so it must contain no foreign datasets.
        let foreign_dataset = parse::children(&datasets, root).find(|(name, _)| !DIRECTORIES.contains(name));
        if let (Some((name, _)), Some(_)) = (foreign_dataset, self.storage.vdev()) {
            let reason = format!("dataset {root}/{name} is not part of it: move that elsewhere first");
            return Err(Error::Busy { object: self.zfs.error_context.clone(), why: reason });
        }
        self.location_record.forget()?;
        match &self.storage.source {
            Source::File { .. } | Source::Device(_) => {
                self.zfs.run("destroy zpool", argv::destroy_pool(&self.storage.zpool)).await
            }
            Source::ExistingDataset(_) => {
                // Destroy the temporary clones in `views` first, as they keep the other datasets busy. `views` itself
                // is needed until the end, because a stalled zfs-fuse is woken by creating a dataset in it.
                let views = format!("{root}/views");
                for (view, _) in parse::children(&datasets, &views) {
                    self.zfs.destroy("destroy", &format!("{views}/{view}")).await?;
                }
                for directory in DIRECTORIES {
                    self.zfs.destroy("destroy", &format!("{root}/{directory}")).await?;
                }
                // Until the last stamp is removed, a repeated call still recognises the dataset as this pool's.
                for (name, _) in self.owner.stamps() {
                    self.zfs.run("unstamp dataset", argv::inherit(root, name)).await?;
                }
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests;
