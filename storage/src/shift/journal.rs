//! Journal of the set-id bits and file capabilities that `chown` clears during an id shift. It is written before the
//! first change, with one JSON line per file.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_runtime::ignore_missing;
use serde::{Deserialize, Serialize};

use super::{IdShift, capability};
use crate::confined::{NodeKind, Tree, Visit};

/// File name of the journal. It is in the volume's directory, next to the guest's root file system.
pub(super) const FILE: &str = "idmap.journal";
const SET_ID_BITS: u32 = 0o6000;

#[derive(Serialize, Deserialize)]
struct ClearedBits {
    path: Vec<u8>,
    mode: u32,
    capability: Option<Vec<u8>>,
}

/// Writes the journal, which is durable on return. `volume` is the directory that holds the journal, and `tree` is the
/// root file system in it. `tree` must not be partly shifted, because some of its bits would already be cleared.
pub(super) fn write(volume: &Tree, tree: &Tree) -> io::Result<()> {
    remove(volume)?;
    let mut out = BufWriter::new(volume.create(FILE, 0o600)?);
    tree.walk::<io::Error>(&mut |path, node, visit| {
        let attributes = node.attributes();
        if visit == Visit::Leave || attributes.kind != NodeKind::File {
            return Ok(());
        }
        let capability = node.xattr(capability::XATTR_NAME)?;
        if attributes.mode & SET_ID_BITS != 0 || capability.is_some() {
            let record = ClearedBits { path: path.as_os_str().as_bytes().to_vec(), mode: attributes.mode, capability };
            serde_json::to_writer(&mut out, &record)?;
            out.write_all(b"\n")?;
        }
        Ok(())
    })?;
    out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
}

/// Restores the saved modes and capabilities. A file capability names the root user of its user namespace, so that uid
/// is translated by `id_shift`.
pub(super) fn apply(volume: &Tree, tree: &Tree, id_shift: IdShift) -> io::Result<()> {
    for line in BufReader::new(volume.open_file(FILE)?).lines() {
        let record: ClearedBits = serde_json::from_str(&line?)?;
        let node = tree.node(Path::new(OsStr::from_bytes(&record.path)))?;
        if let Some(value) = record.capability {
            node.set_xattr(capability::XATTR_NAME, &capability::remap(&value, |id| id_shift.translate(id)))?;
        }
        node.chmod(record.mode)?;
    }
    Ok(())
}

/// Removes the journal. Succeeds if it does not exist.
pub(super) fn remove(volume: &Tree) -> io::Result<()> {
    ignore_missing(volume.remove(FILE))
}
