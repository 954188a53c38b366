//! Proxies of a guest: when it starts, while it runs, and when it has ended.

use std::collections::BTreeMap;
use std::io;

use basalt_driver::{Error, GuestStatus};
use basalt_model::InstanceId;
use basalt_model::device::Side;
use basalt_runtime::fs;
use parking_lot::Mutex;

use super::{LxcDriver, step};
use crate::device::{Device, of_config};
use crate::process::Process;
use crate::proxy::{Listener, Proxy, end_all};

/// Why proxies of running guests do not work, as last logged.
pub(super) type Faults = Mutex<BTreeMap<InstanceId, String>>;

impl LxcDriver {
    /// Begins to listen for all proxies of a config: an address that is taken must be an error before the guest starts.
    pub(super) fn listen(&self, id: InstanceId, config: &str) -> Result<Vec<Listener>, Error> {
        let listening = proxies(config).map(|proxy| proxy.listen().map_err(|error| named(&proxy, &error)));
        listening.collect::<io::Result<_>>().map_err(step(id, "listen for its proxies"))
    }

    /// Starts the proxy processes, which run until the guest stops. A proxy that cannot listen in the guest does not
    /// fail the start: the guest may have to boot first, and [`LxcDriver::renew_proxies`] tries again.
    pub(super) async fn serve(&self, id: InstanceId, init: Process, listening: Vec<Listener>) -> Result<(), Error> {
        for listener in listening {
            let proxy = listener.proxy.clone();
            let side = listener.side;
            let served = listener.serve(&*self.runner, self.directory(id).path(), init).await;
            match served.map_err(|error| named(&proxy, &error)) {
                Err(error) if side == Side::Instance => tracing::info!(instance = %id, %error, "a proxy must wait"),
                served => served.map_err(step(id, "start its proxies"))?,
            }
        }
        Ok(())
    }

    /// Starts the missing proxies of a running guest: it has rebooted from inside, or their processes were killed. Does
    /// nothing during another operation on the guest.
    pub(super) async fn renew_proxies(&self, found: &GuestStatus) {
        let id = found.id;
        let Some(init) = found.pid.and_then(Process::find) else { return };
        if self.missing(id, init).is_empty() {
            self.proxy_faults.lock().remove(&id);
            return;
        }
        let Some(_lock) = self.locks.try_lock(id) else { return };
        let directory = self.directory(id);
        let mut faults = Vec::new();
        // Check again: the proxies may have changed before the lock was taken.
        for proxy in self.missing(id, init) {
            let renewed = async {
                proxy.end(directory.path()).await?;
                proxy.listen()?.serve(&*self.runner, directory.path(), init).await
            };
            faults.extend(renewed.await.err().map(|error| named(&proxy, &error).to_string()));
        }
        let fault = faults.join("; ");
        if !fault.is_empty()
            && init.alive()
            && self.proxy_faults.lock().insert(id, fault.clone()) != Some(fault.clone())
        {
            tracing::error!(instance = %id, fault, "proxies of a running guest do not work; trying again");
        }
    }

    /// Terminates the proxies of a stopped guest. Until they exit, they keep its network namespace and root mount
    /// alive.
    pub(super) async fn end_proxies(&self, id: InstanceId) {
        self.proxy_faults.lock().remove(&id);
        if let Err(error) = end_all(self.directory(id).path()).await {
            tracing::warn!(instance = %id, %error, "cannot fully clean up the guest's proxies");
        }
    }

    /// Returns the proxies in the guest's config that no process serves.
    fn missing(&self, id: InstanceId, init: Process) -> Vec<Proxy> {
        let directory = self.directory(id);
        let config = fs::read_to_string(directory.file("config")).unwrap_or_default();
        proxies(&config).filter(|proxy| !proxy.works(directory.path(), init)).collect()
    }
}

fn proxies(config: &str) -> impl Iterator<Item = Proxy> + use<> {
    of_config(config).into_iter().filter_map(|device| match device {
        Device::Proxy(proxy) => Some(proxy),
        Device::Interface(_) | Device::Disk(_) | Device::Rule(_) => None,
    })
}

fn named(proxy: &Proxy, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("device {}: {error}", proxy.device))
}
