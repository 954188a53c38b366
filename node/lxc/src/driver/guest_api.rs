//! The directories `/dev/lxd` and `/dev/incus` of a container, which are the same directory of the host. It has a socket while the
//! container may call its host.

use std::fs::{DirBuilder, Permissions, set_permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use async_trait::async_trait;
use basalt_driver::host::instances;
use basalt_driver::{Call, Error, GuestCalls, GuestSpec};
use basalt_runtime::{block_in_place, fs, ignore_missing};
use tokio::sync::mpsc;

use super::{LxcDriver, step};
use crate::config::API;
use crate::device_file::root_of;

/// The socket's name in the directory.
const SOCKET: &str = "sock";

impl LxcDriver {
    /// Makes the directory, with or without the socket. A container that runs sees the change at once.
    pub(super) fn update_api_socket(&self, guest: &GuestSpec) -> Result<(), Error> {
        block_in_place(|| {
            // Without an ID for its root, nobody in the container can connect.
            let root = root_of(guest.container()?).map(Option::unwrap_or_default);
            let own = self.directory(guest.id);
            let directory = own.file(API);
            let socket = directory.join(SOCKET);
            let offer = || -> io::Result<()> {
                DirBuilder::new().recursive(true).create(&directory)?;
                // Override the umask: on the host, the container's root is an unprivileged user.
                set_permissions(&directory, Permissions::from_mode(0o755))?;
                if guest.has_api {
                    self.sockets.open(guest.id, own.path(), &socket, root)
                } else {
                    self.sockets.close(guest.id);
                    ignore_missing(std::fs::remove_file(&socket))
                }
            };
            offer().map_err(step(guest.id, "create the socket of the guest API"))
        })
    }

    /// Listens for the containers that an earlier process has started.
    fn resume_apis(&self) -> Result<(), Error> {
        for id in instances(&self.lxc_path)? {
            let own = self.directory(id);
            let socket = own.file(API).join(SOCKET);
            let Ok(found) = fs::symlink_metadata(&socket) else { continue };
            let owner = [found.uid(), found.gid()];
            if let Err(error) = self.sockets.open(id, own.path(), &socket, owner) {
                tracing::error!(instance = %id, %error, "the guest cannot use its API until it starts again");
            }
        }
        Ok(())
    }
}

#[async_trait]
impl GuestCalls for LxcDriver {
    fn calls(&self) -> Option<mpsc::Receiver<Call>> {
        let calls = self.sockets.calls()?;
        if let Err(error) = self.resume_apis() {
            tracing::error!(%error, "running containers cannot use their API until they are restarted");
        }
        Some(calls)
    }
}
