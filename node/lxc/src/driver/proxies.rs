//! Starts, restarts and stops the processes of a container's proxy devices.

use std::collections::BTreeMap;
use std::io;

use basalt_driver::{Error, GuestStatus};
use basalt_model::InstanceId;
use basalt_model::device::Side;
use basalt_runtime::fs;
use parking_lot::Mutex;

use super::{LxcDriver, step_error};
use crate::device::{Device, parse_devices};
use crate::process::Process;
use crate::proxy::{Listener, Proxy, stop_all};

/// The last logged error of the proxies of each running guest.
pub(super) type LoggedFaults = Mutex<BTreeMap<InstanceId, String>>;

impl LxcDriver {
    /// Opens the listeners of all proxies in a container's LXC configuration. This precedes the start of the guest, so
    /// that an address that is already in use fails the start.
    pub(super) fn open_proxy_listeners(&self, id: InstanceId, config: &str) -> Result<Vec<Listener>, Error> {
        let listeners =
            proxies_in_config(config).map(|proxy| proxy.listen().map_err(|error| with_device_name(&proxy, &error)));
        listeners.collect::<io::Result<_>>().map_err(step_error(id, "listen for its proxies"))
    }

    /// Starts the proxy processes, which run until the guest stops. A proxy that cannot listen in the guest does not
    /// fail the start: the guest may have to boot first, and [`LxcDriver::restart_missing_proxies`] tries again.
    pub(super) async fn start_proxies(
        &self,
        id: InstanceId,
        init: Process,
        listeners: Vec<Listener>,
    ) -> Result<(), Error> {
        for listener in listeners {
            let proxy = listener.proxy.clone();
            let listen_side = listener.side;
            let result = listener.spawn_forwarder(&*self.runner, self.directory(id).path(), init).await;
            match result.map_err(|error| with_device_name(&proxy, &error)) {
                Err(error) if listen_side == Side::Instance => {
                    tracing::info!(instance = %id, %error, "a proxy must wait")
                }
                result => result.map_err(step_error(id, "start its proxies"))?,
            }
        }
        Ok(())
    }

    /// Starts the proxies that a running guest lacks because it has rebooted from inside or their processes were
    /// killed. Does nothing while another task holds the lock of the guest.
    pub(super) async fn restart_missing_proxies(&self, status: &GuestStatus) {
        let id = status.id;
        let Some(init) = status.pid.and_then(Process::find) else { return };
        if self.unserved_proxies(id, init).is_empty() {
            self.proxy_faults.lock().remove(&id);
            return;
        }
        let Some(_lock) = self.locks.try_lock(id) else { return };
        let directory = self.directory(id);
        let mut faults = Vec::new();
        // Check again: the proxies may have changed before the lock was taken.
        for proxy in self.unserved_proxies(id, init) {
            let restart = async {
                proxy.stop(directory.path()).await?;
                proxy.listen()?.spawn_forwarder(&*self.runner, directory.path(), init).await
            };
            faults.extend(restart.await.err().map(|error| with_device_name(&proxy, &error).to_string()));
        }
        let fault = faults.join("; ");
        if !fault.is_empty()
            && init.is_alive()
            && self.proxy_faults.lock().insert(id, fault.clone()) != Some(fault.clone())
        {
            tracing::error!(instance = %id, fault, "proxies of a running guest do not work; trying again");
        }
    }

    /// Terminates the proxies of a stopped guest. Until they exit, they keep its network namespace and root mount
    /// alive.
    pub(super) async fn stop_proxies(&self, id: InstanceId) {
        self.proxy_faults.lock().remove(&id);
        if let Err(error) = stop_all(self.directory(id).path()).await {
            tracing::warn!(instance = %id, %error, "cannot fully clean up the guest's proxies");
        }
    }

    /// Returns the proxies in the guest's config that no process serves.
    fn unserved_proxies(&self, id: InstanceId, init: Process) -> Vec<Proxy> {
        let directory = self.directory(id);
        let config = fs::read_to_string(directory.file("config")).unwrap_or_default();
        proxies_in_config(&config).filter(|proxy| !proxy.is_served(directory.path(), init)).collect()
    }
}

fn proxies_in_config(config: &str) -> impl Iterator<Item = Proxy> + use<> {
    parse_devices(config).into_iter().filter_map(|device| match device {
        Device::Proxy(proxy) => Some(proxy),
        Device::Interface(_) | Device::Disk(_) | Device::CgroupRule(_) => None,
    })
}

fn with_device_name(proxy: &Proxy, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("device {}: {error}", proxy.device))
}
