//! Shifts the user and group ids of a whole tree, for file systems that cannot be mounted with an id map (zfs-fuse).
//!
//! ```text
//!  Done(from) --write journal--> Moving(from, to) --shift file owners and ACLs, apply journal--> Done(to)
//! ```
//!
//! The volume's directory contains the root directory of the tree, and the file `idmap.json`, which holds the state.
//! Without that file, the tree has the guest's own ids.
//!
//! **Invariant.** The ranges `from` and `to` never overlap, unless they begin with the same id. So an id alone
//! indicates whether it was shifted, and the walk over the tree can be repeated after a crash. Between maps that
//! overlap in any other way, the tree is shifted twice: to the guest's own ids, and from there to the new map. Changing
//! a file's owner clears its set-uid bits and capabilities, so these are saved durably in the journal, `idmap.journal`,
//! before the first change, and restored at the end.
//!
//! Guest ids beyond the map are stored unshifted, until a larger map includes them: the guest sees them as the overflow
//! id, and the kernel ignores their set-uid bits. The guest must not run during a shift. The state and the journal are
//! in the volume's directory, so a snapshot or copy of the whole directory includes them. An interrupted shift is
//! completed before a snapshot or copy is made ([`finish_interrupted_shift`]).

mod capability;
mod foreign;
mod journal;

use std::io;
use std::path::Path;

use basalt_runtime::spawn_blocking;
use serde::{Deserialize, Serialize};

// A `ForeignIdMap` is an id map that another system, such as LXD or Incus, has applied to a tree.
pub use foreign::{ForeignIdMap, IdRange, translate};

use crate::Error;
use crate::confined::{Node, NodeKind, Tree, Visit, acl};

const STATE_FILE: &str = "idmap.json";

/// The files in a volume's directory that describe the ids of its tree. They are not valid for any other tree.
pub(crate) const ID_MAP_FILES: [&str; 2] = [STATE_FILE, journal::FILE];

/// Guest ids `0..id_count` are `first_host_id..first_host_id + id_count` on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    /// Host id of the guest's root user, also called the base of the map.
    #[serde(rename = "base")]
    pub first_host_id: u32,
    /// Number of ids.
    #[serde(rename = "size")]
    pub id_count: u32,
}

impl IdMap {
    /// The identity map, under which ids on disk equal the guest's ids.
    fn guest(size: u32) -> Self {
        IdMap { first_host_id: 0, id_count: size }
    }

    fn contains(self, id: u32) -> bool {
        id >= self.first_host_id && id - self.first_host_id < self.id_count
    }

    /// Translates an id on disk to the guest's id. `None` if the id does not belong to the guest.
    fn guest_id(self, id: u32) -> Option<u32> {
        if self.contains(id) { Some(id - self.first_host_id) } else { (id >= self.id_count).then_some(id) }
    }

    /// Translates a guest's id to the id on disk.
    fn disk_id(self, id: u32) -> u32 {
        if id < self.id_count { self.first_host_id + id } else { id }
    }

    /// Whether two maps give the same ids on disk. All maps with base 0 do, whatever their size.
    fn is_same(self, other: IdMap) -> bool {
        self == other || (self.first_host_id == 0 && other.first_host_id == 0)
    }

    fn overlaps(self, other: IdMap) -> bool {
        let range_end = |map: IdMap| u64::from(map.first_host_id) + u64::from(map.id_count);
        u64::from(self.first_host_id) < range_end(other) && u64::from(other.first_host_id) < range_end(self)
    }
}

/// State of the ids in a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    /// All ids follow this map.
    Done(IdMap),
    /// A shift has started and is not complete.
    Moving { from: IdMap, to: IdMap },
}

/// One shift of ids from one map to another.
#[derive(Debug, Clone, Copy)]
struct IdShift {
    from: IdMap,
    to: IdMap,
}

impl IdShift {
    fn translate(self, id: u32) -> u32 {
        self.from.guest_id(id).map_or(id, |guest| self.to.disk_id(guest))
    }
}

/// Shifts the ids of the tree at `root` to the map `base..base + size` (`base` 0 for the guest's own ids). Works from
/// any state, including an interrupted shift. If the tree already has the map, this costs one small read. The volume's
/// directory becomes searchable only for the guest's root user: without an idmapped mount, LXC resolves the path to the
/// root with the guest's ids.
pub async fn shift(root: &Path, base: u32, size: u32) -> Result<(), Error> {
    let root = root.to_owned();
    spawn_blocking("shift ids", move || shift_to(&root, IdMap { first_host_id: base, id_count: size }, &mut || Ok(())))
        .await?
}

/// Gives the files of the tree at `root` the guest's own ids, as [`shift`] does.
pub async fn unshift(root: &Path) -> Result<(), Error> {
    shift(root, 0, u32::MAX).await
}

/// The id map of the tree at `root`; `None` while a shift is incomplete.
pub async fn current_map(root: &Path) -> Result<Option<IdMap>, Error> {
    let root = root.to_owned();
    let read_map = move || match read_state(&open_volume(&root)?) {
        Ok(Some(State::Done(map))) => Ok(Some(map)),
        Ok(Some(State::Moving { .. })) => Ok(None),
        Ok(None) => Ok(Some(IdMap::guest(0))),
        Err(error) => Err(io_error(&root, "read id map", error)),
    };
    spawn_blocking("read id map", read_map).await?
}

/// Completes a shift that a crash has interrupted. Returns the id map of the tree, or `None` for the guest's own ids.
/// Does blocking I/O.
pub fn finish_interrupted_shift(root: &Path) -> Result<Option<IdMap>, Error> {
    let load_state = || read_state(&open_volume(root)?).map_err(|error| io_error(root, "read id map", error));
    if let Some(State::Moving { to, .. }) = load_state()? {
        shift_to(root, to, &mut || Ok(()))?;
    }
    match load_state()? {
        Some(State::Done(map)) if map.first_host_id != 0 => Ok(Some(map)),
        Some(State::Done(_)) | None => Ok(None),
        Some(State::Moving { .. }) => {
            Err(io_error(root, "finish id map", io::Error::other("another ID shift has started")))
        }
    }
}

/// Translates the ids of a shifted tree into those that the guest sees.
#[derive(Debug, Clone, Copy)]
pub struct Unshift(Option<IdShift>);

impl Unshift {
    /// For a tree with this id map; `None` changes nothing.
    pub fn of(map: Option<IdMap>) -> Self {
        Unshift(map.map(|from| IdShift { from, to: IdMap::guest(from.id_count) }))
    }

    pub(crate) fn guest_id(self, id: u32) -> u32 {
        self.0.map_or(id, |id_shift| id_shift.translate(id))
    }

    /// Translates the ids in the value of an extended attribute.
    pub(crate) fn translate_xattr(self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        let Unshift(Some(id_shift)) = self else { return value };
        if name == capability::XATTR_NAME.as_bytes() {
            return capability::remap(&value, |id| id_shift.translate(id));
        }
        if acl::XATTR_NAMES.iter().any(|acl| acl.as_bytes() == name) {
            acl::remap(&value, |id| id_shift.translate(id)).unwrap_or(value)
        } else {
            value
        }
    }
}

fn open_volume(root: &Path) -> Result<Tree, Error> {
    let parent = root.parent().ok_or_else(|| Error::invalid(root.display().to_string(), "has no parent directory"))?;
    Tree::open(parent).map_err(|error| io_error(root, "open volume", error))
}

/// Shifts the tree to `target`. `before_change` is called before each change, so that tests can interrupt the shift
/// there.
fn shift_to(root: &Path, target: IdMap, before_change: &mut dyn FnMut() -> io::Result<()>) -> Result<(), Error> {
    if target.id_count == 0 || target.first_host_id.checked_add(target.id_count).is_none() {
        return Err(Error::invalid(
            "id map",
            format!("{}+{} is not an ID range", target.first_host_id, target.id_count),
        ));
    }
    if target.first_host_id != 0 && target.first_host_id < target.id_count {
        return Err(Error::invalid(
            "id map",
            format!("{}+{} overlaps the guest's ids", target.first_host_id, target.id_count),
        ));
    }
    let volume = open_volume(root)?;
    let name = root.file_name().ok_or_else(|| Error::invalid(root.display().to_string(), "names no directory"))?;
    let tree = volume.subtree(name).map_err(|error| io_error(root, "open root", error))?;
    // Performs the next state transition. Returns `false` once the tree has the map `target`.
    let mut advance = || -> io::Result<bool> {
        match read_state(&volume)?.unwrap_or(State::Done(IdMap::guest(target.id_count))) {
            State::Done(map) if map.is_same(target) => return Ok(false),
            State::Done(map) => {
                let id_shift = next_shift(map, target);
                journal::write(&volume, &tree)?;
                before_change()?;
                write_state(&volume, State::Moving { from: id_shift.from, to: id_shift.to })?;
            }
            State::Moving { from, to } => apply_shift(&volume, &tree, IdShift { from, to }, before_change)?,
        }
        Ok(true)
    };
    while advance().map_err(|error| io_error(root, "shift ids", error))? {}
    Ok(())
}

/// Returns the next shift on the way to `target`. A shift to guest ids keeps the size of the old map, because members
/// of earlier releases, which may receive the tree, accept no other size for guest ids.
fn next_shift(from: IdMap, target: IdMap) -> IdShift {
    let is_guest = |map: IdMap| map.first_host_id == 0;
    let needs_intermediate_shift =
        from.first_host_id != target.first_host_id && !is_guest(from) && from.overlaps(target);
    IdShift {
        from,
        to: if is_guest(target) || needs_intermediate_shift { IdMap::guest(from.id_count) } else { target },
    }
}

fn apply_shift(
    volume: &Tree,
    tree: &Tree,
    id_shift: IdShift,
    before_change: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<()> {
    tree.walk::<io::Error>(&mut |_, node, visit| {
        if visit == Visit::Leave {
            return Ok(());
        }
        before_change()?;
        shift_entry(node, id_shift)
    })?;
    before_change()?;
    journal::apply(volume, tree, id_shift)?;
    // Make the volume's own directory (the empty path) accessible only to the guest's root user.
    let directory = volume.node("")?;
    directory.chown(id_shift.to.first_host_id, 0)?;
    directory.chmod(if id_shift.to.first_host_id == 0 { 0o700 } else { 0o100 })?;
    // All changes must be on disk before the state file records the shift as complete.
    rustix::fs::syncfs(volume.reopen()?)?;
    before_change()?;
    write_state(volume, State::Done(id_shift.to))?;
    before_change()?;
    journal::remove(volume)
}

fn shift_entry(node: &Node, id_shift: IdShift) -> io::Result<()> {
    let attributes = node.attributes();
    let uid = id_shift.translate(attributes.uid);
    let gid = id_shift.translate(attributes.gid);
    if attributes.kind != NodeKind::Symlink {
        for name in acl::XATTR_NAMES {
            if let Some(value) = node.xattr(name)?
                && let Some(shifted_acl) = acl::remap(&value, |id| id_shift.translate(id))
            {
                node.set_xattr(name, &shifted_acl)?;
            }
        }
    }
    if (uid, gid) == (attributes.uid, attributes.gid) { Ok(()) } else { node.chown(uid, gid) }
}

fn read_state(volume: &Tree) -> io::Result<Option<State>> {
    match volume.open_file(STATE_FILE) {
        Ok(file) => Ok(Some(serde_json::from_reader(file)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write_state(volume: &Tree, state: State) -> io::Result<()> {
    volume.replace(STATE_FILE, &serde_json::to_vec(&state)?, 0o600)?;
    volume.sync()
}

fn io_error(root: &Path, step: &str, error: io::Error) -> Error {
    Error::io(root.display().to_string(), step, error)
}

#[cfg(test)]
mod tests;
