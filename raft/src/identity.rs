//! This member's identity: its id, its cluster, its key and certificates, in a directory of their own.
//!
//! The file with the ids (`IDS_FILE`) is written last, after the Raft log has been created. So a member with an
//! identity always has a log, and a host without that file is uninitialized, whatever other files it has. A rotation of
//! the CA must change the key and the certificates together, so after a rotation `ROTATED_FILE` holds them all.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use basalt_model::NodeId;
use basalt_runtime::{block_in_place, fs, ignore_missing};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::pki::KeyAndCertificate;

/// A member's identity. `Debug` never shows the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub node_id: NodeId,
    pub cluster_id: uuid::Uuid,
    /// PEM of the node's private key.
    pub key: String,
    /// PEM of its certificate, from the cluster's CA.
    pub certificate: String,
    /// PEM of the CA's certificate; during a rotation, of the old and the new one.
    pub ca_certificate: String,
    /// During a rotation of the CA: the key and certificate that the member will use next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "next")]
    pub next_key_and_certificate: Option<KeyAndCertificate>,
}

impl std::fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeIdentity")
            .field("node_id", &self.node_id)
            .field("cluster_id", &self.cluster_id)
            .finish_non_exhaustive()
    }
}

const IDS_FILE: &str = "identity.json";
const KEY_FILE: &str = "node.key";
const CERTIFICATE_FILE: &str = "node.crt";
const CA_FILE: &str = "ca.crt";
const ROTATED_FILE: &str = "rotated.json";

#[derive(Serialize, Deserialize)]
struct Ids {
    node_id: NodeId,
    cluster_id: uuid::Uuid,
}

impl NodeIdentity {
    /// Reads the identity from its directory; `None` on an uninitialised host.
    pub fn load(dir: &Path) -> Result<Option<Self>, Error> {
        let ids = match read(&dir.join(IDS_FILE)) {
            Ok(text) => text,
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let ids: Ids = serde_json::from_str(&ids).map_err(|e| Error::damaged(&dir.join(IDS_FILE), e.to_string()))?;
        match read(&dir.join(ROTATED_FILE)) {
            Ok(text) => {
                return serde_json::from_str(&text).map_err(|e| Error::damaged(&dir.join(ROTATED_FILE), e.to_string()));
            }
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(Some(NodeIdentity {
            node_id: ids.node_id,
            cluster_id: ids.cluster_id,
            key: read(&dir.join(KEY_FILE))?,
            certificate: read(&dir.join(CERTIFICATE_FILE))?,
            ca_certificate: read(&dir.join(CA_FILE))?,
            next_key_and_certificate: None,
        }))
    }

    /// Writes the identity. The file with the ids, which makes it valid, is written last and atomically.
    pub fn store(&self, dir: &Path) -> Result<(), Error> {
        block_in_place(|| {
            DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(Error::io("create", dir))?;
            if self.next_key_and_certificate.is_some() {
                self.store_rotated(dir)?;
            } else {
                remove(&dir.join(ROTATED_FILE))?;
                for (name, text) in
                    [(KEY_FILE, &self.key), (CERTIFICATE_FILE, &self.certificate), (CA_FILE, &self.ca_certificate)]
                {
                    write_private(&dir.join(name), text.as_bytes())?;
                }
            }
            let ids = serde_json::to_string(&Ids { node_id: self.node_id, cluster_id: self.cluster_id })
                .expect("numbers and strings can be serialised as JSON");
            sync_dir(dir)?;
            let path = dir.join(IDS_FILE);
            fs::replace_file(&path, ids.as_bytes(), 0o600).map_err(Error::io("write", &path))
        })
    }

    /// Replaces the key and the certificates atomically.
    pub(crate) fn store_rotated(&self, dir: &Path) -> Result<(), Error> {
        let json = serde_json::to_string(self).expect("numbers and strings can be serialised as JSON");
        let path = dir.join(ROTATED_FILE);
        fs::replace_file(&path, json.as_bytes(), 0o600).map_err(Error::io("write", &path))?;
        [KEY_FILE, CERTIFICATE_FILE, CA_FILE].into_iter().try_for_each(|name| remove(&dir.join(name)))
    }
}

fn remove(path: &Path) -> Result<(), Error> {
    ignore_missing(fs::remove_file(path)).map_err(Error::io("remove", path))
}

fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(Error::io("read", path))
}

fn write_private(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .map_err(Error::io("create", path))?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(Error::io("write", path))
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|d| d.sync_all()).map_err(Error::io("sync", dir))
}
