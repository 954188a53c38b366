//! The socket of the guest API, through which programs in a container send requests to the host. One host directory is
//! mounted at both `/dev/lxd` and `/dev/incus`. It holds the socket as long as the container may use the guest API.

use std::fs::{DirBuilder, Permissions, set_permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use async_trait::async_trait;
use basalt_driver::host::list_instance_ids;
use basalt_driver::{Call, Error, GuestCalls, GuestSpec};
use basalt_runtime::{block_in_place, fs, ignore_missing};
use tokio::sync::mpsc;

use super::{LxcDriver, step_error};
use crate::config::API_DIRECTORY;
use crate::device_file::host_ids_of_root;

/// The socket's name in the directory.
const SOCKET_NAME: &str = "sock";

impl LxcDriver {
    /// Creates the directory, with or without the socket. A running container sees the change at once.
    pub(super) fn update_guest_api_socket(&self, guest: &GuestSpec) -> Result<(), Error> {
        block_in_place(|| {
            // The socket belongs to the container's root user. If that user has no id on the host, the socket belongs
            // to the host's root instead, and nobody in the container can connect.
            let root_ids = host_ids_of_root(guest.container()?).map(Option::unwrap_or_default);
            let runtime_directory = self.directory(guest.id);
            let directory = runtime_directory.file(API_DIRECTORY);
            let socket = directory.join(SOCKET_NAME);
            let update = || -> io::Result<()> {
                DirBuilder::new().recursive(true).create(&directory)?;
                // Override the umask: on the host, the container's root is an unprivileged user.
                set_permissions(&directory, Permissions::from_mode(0o755))?;
                if guest.has_guest_api {
                    self.guest_api_sockets.open(guest.id, runtime_directory.path(), &socket, root_ids)
                } else {
                    self.guest_api_sockets.close(guest.id);
                    ignore_missing(std::fs::remove_file(&socket))
                }
            };
            update().map_err(step_error(guest.id, "create the socket of the guest API"))
        })
    }

    /// Listens again on the sockets of the containers that an earlier agent process has started.
    fn reopen_api_sockets(&self) -> Result<(), Error> {
        for id in list_instance_ids(&self.lxc_path)? {
            let runtime_directory = self.directory(id);
            let socket = runtime_directory.file(API_DIRECTORY).join(SOCKET_NAME);
            let Ok(metadata) = fs::symlink_metadata(&socket) else { continue };
            let uid_and_gid = [metadata.uid(), metadata.gid()];
            if let Err(error) = self.guest_api_sockets.open(id, runtime_directory.path(), &socket, uid_and_gid) {
                tracing::error!(instance = %id, %error, "the guest cannot use its API until it starts again");
            }
        }
        Ok(())
    }
}

#[async_trait]
impl GuestCalls for LxcDriver {
    fn take_calls(&self) -> Option<mpsc::Receiver<Call>> {
        let calls = self.guest_api_sockets.take_calls()?;
        if let Err(error) = self.reopen_api_sockets() {
            tracing::error!(%error, "running containers cannot use their API until they are restarted");
        }
        Some(calls)
    }
}
