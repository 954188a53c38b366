//! Accepts the connections to the guest API, which guest agents open to their host over vsock(7).
//!
//! The guest API is the API that a member offers to its guests (`/dev/incus` in Incus). If the host's kernel has no
//! vsock, a helper program forwards the connections of one guest to that guest's Unix socket. With the kernel's vsock,
//! one socket serves all guests, which are distinguished by their addresses.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::sockets::MAX_CONNECTIONS_PER_GUEST;
use basalt_driver::host::{list_instance_ids, step_error};
use basalt_driver::{ByteStream, Call, Error, GuestCalls, GuestSpec};
use basalt_model::InstanceId;
use basalt_runtime::spawn;
use basalt_vm::agent::{self, GuestApiSettings, HOST_PORT, Keys, read_guest_api_access, write_access};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, mpsc};

use super::{Host, QemuDriver};
use crate::hardware;
use crate::vsock::{self, Listener, Vsock};

/// How long to wait after a connection could not be accepted, as when too many files are open.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl QemuDriver {
    /// Listens on the socket to which the vsock helper forwards the guest's connections.
    pub(super) fn open_guest_api_socket(&self, id: InstanceId) -> Result<(), Error> {
        let directory = self.directory(id);
        let user = hardware::engine_uid(id);
        let open_result = self.guest_api_sockets.open(
            id,
            directory.path(),
            &vsock::host_port_socket(directory.path(), HOST_PORT),
            // The user id and the group id of the socket's owner.
            [user; 2],
        );
        open_result.map_err(step_error(id, "create the socket of the guest API"))
    }

    /// Enables or disables the guest API in a running guest. The setting is sent to the guest agent, and written to the
    /// configuration share, a host directory that the guest mounts. A guest agent that does not respond reads the
    /// setting from there when it starts.
    pub(super) async fn update_guest_api_access(&self, guest: &GuestSpec) {
        let update = async {
            let state_directory = self.host.read_vm_record(guest.id)?.state_directory;
            let config_share = state_directory.join("config");
            let api_access =
                GuestApiSettings::new(&Keys::load_for_driver(guest.id, &state_directory)?, guest.has_guest_api);
            if read_guest_api_access(&config_share).is_none_or(|current_access| current_access == api_access) {
                return Ok(());
            }
            if let Err(error) = self.host.send_guest_api_access(guest.id, &api_access).await {
                tracing::info!(instance = %guest.id, %error, "the guest API change takes effect when the guest agent starts");
            }
            write_access(&config_share, &api_access)
                .map_err(|error| step_error(guest.id, "write the share")(io::Error::other(error)))
        };
        if let Err(error) = update.await {
            tracing::warn!(instance = %guest.id, %error, "cannot change the guest API of a running VM");
        }
    }
}

impl Host {
    /// Sends the current guest API setting to the agent of a guest that resumes from saved memory, because that guest
    /// agent does not reread its configuration share.
    pub(super) async fn resend_guest_api_access(&self, id: InstanceId) {
        let config_share = self.read_vm_record(id).map(|record| record.state_directory.join("config"));
        let Some(api_access) = config_share.ok().and_then(|config_share| read_guest_api_access(&config_share)) else {
            return;
        };
        if let Err(error) = self.send_guest_api_access(id, &api_access).await {
            tracing::info!(instance = %id, %error, "the guest API keeps its saved settings until the guest agent starts");
        }
    }

    async fn send_guest_api_access(&self, id: InstanceId, api_access: &GuestApiSettings) -> Result<(), Error> {
        self.guest_agent(id)?.set_access(api_access).await.map_err(|error| error.into_driver_error(id))
    }
}

#[async_trait]
impl GuestCalls for QemuDriver {
    /// Returns the channel of incoming guest connections (calls), which can be taken once, and starts to listen for the
    /// guests that already run.
    fn take_calls(&self) -> Option<mpsc::Receiver<Call>> {
        let calls = self.guest_api_sockets.take_calls()?;
        for id in list_instance_ids(&self.host.engine_directory).unwrap_or_default() {
            if vsock::uses_helper(self.directory(id).path())
                && let Err(error) = self.open_guest_api_socket(id)
            {
                tracing::error!(instance = %id, %error, "the guest cannot use its API until it starts again");
            }
        }
        if Vsock::of_host() == Vsock::Kernel {
            let accept_loop = accept_kernel_vsock(Arc::clone(&self.host), self.guest_api_sockets.sender());
            self.kernel_vsock_task.get_or_init(|| spawn("kernel vsock connections", accept_loop));
        }
        Some(calls)
    }

    async fn handshake(&self, id: InstanceId, stream: UnixStream) -> io::Result<Box<dyn ByteStream>> {
        let keys = self.host.read_vm_record(id).and_then(|record| Keys::load_for_driver(id, &record.state_directory));
        Ok(Box::new(agent::accept(stream, &keys.map_err(io::Error::other)?).await?))
    }

    async fn notify(&self, id: InstanceId, event: Value) -> Result<(), Error> {
        // Withhold events about directory devices: the guest agent would mount the directory, but this driver does
        // that.
        if event["metadata"]["config"]["path"].is_string() {
            return Ok(());
        }
        self.host.guest_agent(id)?.notify(&event).await.map_err(|error| error.into_driver_error(id))
    }
}

/// Accepts connections over the kernel's vsock. A connection from a guest that has reached its connection limit is
/// dropped, so that other guests do not have to wait.
async fn accept_kernel_vsock(host: Arc<Host>, calls: mpsc::Sender<Call>) {
    let listener = match Listener::bind(HOST_PORT) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(%error, port = HOST_PORT, "virtual machines cannot use the guest API: cannot listen on vsock");
            return;
        }
    };
    let mut guests_by_address = BTreeMap::new();
    let mut connection_limits = BTreeMap::<InstanceId, Arc<Semaphore>>::new();
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection from a VM");
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        let Some(id) = guest_at_address(&host, address, &mut guests_by_address) else { continue };
        connection_limits.retain(|_, semaphore| semaphore.available_permits() < MAX_CONNECTIONS_PER_GUEST);
        let guest_limit = Arc::clone(
            connection_limits.entry(id).or_insert_with(|| Arc::new(Semaphore::new(MAX_CONNECTIONS_PER_GUEST))),
        );
        let Ok(permit) = guest_limit.try_acquire_owned() else { continue };
        if calls.send(Call { id, stream, connection_permit: permit }).await.is_err() {
            return;
        }
    }
}

/// Returns the guest with this vsock address; `None` if the VM is not Basalt's. The results are cached, so that
/// repeated connections do not read the records of all VMs.
fn guest_at_address(
    host: &Host,
    address: u32,
    guests_by_address: &mut BTreeMap<u32, InstanceId>,
) -> Option<InstanceId> {
    let has_address = |id: &InstanceId| host.read_vm_record(*id).is_ok_and(|record| record.vsock_id == address);
    if let Some(id) = guests_by_address.remove(&address).filter(has_address) {
        guests_by_address.insert(address, id);
        return Some(id);
    }
    let id = list_instance_ids(&host.engine_directory).ok()?.into_iter().find(has_address)?;
    guests_by_address.insert(address, id);
    Some(id)
}
