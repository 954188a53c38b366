//! Switches running VMs to the [layers](basalt_layers) that the pool has listed for their root disk.
//!
//! ```text
//!   guest --> raw node, with the disk's name --> top layer --> frozen layers, read-only
//! ```
//! The raw node stays when layers change, and with it the dirty bitmap of a migration and the NBD export.
//!
//! **Failure.** The state is read from QEMU each time, so the next call completes an interrupted one.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

use async_trait::async_trait;
use basalt_layers::{Cache, Chain, Engine, Followed, Layer, is_layer_node};
use basalt_model::{InstanceId, VolumeId};
use basalt_runtime::{BoxError, block_in_place};
use basalt_vm::process::process_of;
use nix::fcntl::OFlag;

use super::QemuDriver;
use super::vm_record::VmRecord;
use crate::hardware::{Device, Devices, Drive};
use crate::qmp::{
    BlockdevAdd, BlockdevDel, BlockdevReopen, BlockdevSnapshot, Qmp, QmpError, QueryNamedBlockNodes, QueryStatus,
    RunState,
};

#[async_trait]
impl Engine for QemuDriver {
    async fn follow(&self, volume: VolumeId) -> Result<Followed, BoxError> {
        let id = InstanceId(volume.0);
        let _lock = self.layer_locks.lock(id).await;
        let Some(process) = process_of(&self.directory(id)) else { return Ok(Followed::Current) };
        let followed = async {
            let devices = self.host.vm_record(id)?.devices;
            let Some(root) = devices.as_ref().and_then(Devices::root) else { return Ok(Followed::Current) };
            let Some(chain) = root.layers()? else { return Ok(Followed::Current) };
            follow(&mut self.qmp(id).await?, root, &chain).await
        };
        match followed.await {
            Err(_) if !process.alive() => Ok(Followed::Current),
            followed => followed,
        }
    }
}

impl QemuDriver {
    /// Gives a VM the larger top layer of a root disk that has grown, in case that switch was interrupted. Announcing the
    /// size would otherwise grow a layer that is listed as frozen.
    pub(super) async fn follow_growth(
        &self,
        id: InstanceId,
        record: &VmRecord,
        wanted: &[Device],
    ) -> Result<(), BoxError> {
        let Some(root) = record.devices.as_ref().and_then(Devices::root) else { return Ok(()) };
        let has_grown =
            |now: &Device| matches!(now, Device::Drive(now) if now.name == root.name && now.size > root.size);
        if wanted.iter().any(has_grown) { self.follow(id.into()).await.map(drop) } else { Ok(()) }
    }
}

/// Switches a VM to `chain`. The caller holds the lock of its layers.
pub(super) async fn follow(qmp: &mut Qmp, drive: &Drive, chain: &Chain) -> Result<Followed, BoxError> {
    let layers = chain.layers();
    let cache = drive.cache();
    let open = remove_unused(qmp).await?;
    let written = layers.iter().rposition(|layer| open.contains(&layer.top_name()));
    let written = written.ok_or("the VM writes to none of the layers of its root disk: restart it")?;
    let has_top = written == chain.lower.len();
    match qmp.run(&QueryStatus {}).await?.status {
        RunState::Postmigrate if has_top => return Ok(Followed::Suspended),
        RunState::Postmigrate | RunState::FinishMigrate | RunState::Inmigrate => {
            return Err("the VM is being migrated: try again afterwards".into());
        }
        RunState::Running
        | RunState::Prelaunch
        | RunState::Paused
        | RunState::IoError
        | RunState::GuestPanicked
        | RunState::Halted => {}
    }
    let frozen = (1..layers.len()).filter_map(|count| chain.frozen_name(count));
    if open == frozen.chain([chain.top.top_name(), chain.top.file_node_name()]).collect() {
        return Ok(Followed::Current);
    }
    chain.check()?;
    for (below, layer) in layers[written..].iter().zip(&layers[written + 1..]) {
        qmp.add_disk(&open_layer(chain, layer, true, cache)?, |filename| layer.file_node(filename, cache)).await?;
        qmp.run(&BlockdevAdd { node: layer.top_node(None, cache) }).await?;
        qmp.run(&BlockdevSnapshot { node: below.top_name(), overlay: layer.top_name() }).await?;
    }
    // Also the layer that was just frozen: copies may share it, so QEMU must not keep a writable descriptor.
    for (index, layer) in chain.lower.iter().enumerate() {
        if chain.frozen_name(index + 1).is_some_and(|name| !open.contains(&name)) {
            let file = open_layer(chain, layer, false, cache)?;
            qmp.add_disk(&file, |filename| chain.frozen_node(index, filename, cache)).await?;
        }
    }
    qmp.run(&BlockdevReopen { options: [chain.top.top_node(chain.frozen_name(chain.lower.len()), cache)] }).await?;
    remove_unused(qmp).await?;
    Ok(Followed::Current)
}

/// Opens a layer as QEMU would, which accepts no other descriptor.
fn open_layer(chain: &Chain, layer: &Layer, writable: bool, cache: Cache) -> std::io::Result<File> {
    block_in_place(|| {
        let flags = if cache.direct { OFlag::O_DIRECT } else { OFlag::empty() };
        File::options().read(true).write(writable).custom_flags(flags.bits()).open(chain.path(layer))
    })
}

/// Removes the nodes of layers that the guest does not use, and returns the names of the others.
async fn remove_unused(qmp: &mut Qmp) -> Result<BTreeSet<String>, QmpError> {
    loop {
        let nodes = qmp.run(&QueryNamedBlockNodes { flat: true }).await?;
        let names: Vec<String> =
            nodes.into_iter().map(|node| node.node_name).filter(|name| is_layer_node(name)).collect();
        let mut used = BTreeSet::new();
        for name in &names {
            match qmp.run(&BlockdevDel { node_name: name.clone() }).await {
                Ok(_) => {}
                Err(QmpError::Refused { .. }) => drop(used.insert(name.clone())),
                Err(error) => return Err(error),
            }
        }
        // A removed node may have been the only user of another one.
        if used.len() == names.len() {
            return Ok(used);
        }
    }
}

#[cfg(test)]
mod tests;
