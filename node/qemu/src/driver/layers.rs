//! Switches running VMs to the [layers](basalt_layers) that the pool has listed for their root disk.
//!
//! A layer is one image file in a qcow2 backing chain. The guest writes only to the top layer; the layers below it are
//! frozen, and never change. The pool changes the list of layers, and this module changes QEMU's block nodes to match.
//!
//! ```text
//!   guest --> raw node, with the disk's name --> top layer --> frozen layers, read-only
//! ```
//! The raw node is kept when layers change, so the dirty bitmap of a migration and the NBD export are kept too.
//!
//! **Failure.** The state is read from QEMU each time, so the next call completes an interrupted one.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

use async_trait::async_trait;
use basalt_layers::{Cache, Chain, Layer, LayerSwitch, LayerSwitcher, is_layer_node};
use basalt_model::{InstanceId, VolumeId};
use basalt_runtime::{BoxError, block_in_place};
use basalt_vm::process::process_from_pid_file;
use nix::fcntl::OFlag;

use super::QemuDriver;
use super::vm_record::VmRecord;
use crate::hardware::{Device, Devices, Drive};
use crate::qmp::{
    BlockdevAdd, BlockdevDel, BlockdevReopen, BlockdevSnapshot, Qmp, QmpError, QueryNamedBlockNodes, QueryStatus,
    RunState,
};

#[async_trait]
impl LayerSwitcher for QemuDriver {
    async fn switch_to_listed_layers(&self, volume: VolumeId) -> Result<LayerSwitch, BoxError> {
        let id = InstanceId(volume.0);
        let _lock = self.layer_locks.lock(id).await;
        let Some(process) = process_from_pid_file(&self.directory(id)) else { return Ok(LayerSwitch::Current) };
        let switch_result = async {
            let devices = self.host.read_vm_record(id)?.devices;
            let Some(root) = devices.as_ref().and_then(Devices::root_drive) else { return Ok(LayerSwitch::Current) };
            let Some(chain) = root.read_layers()? else { return Ok(LayerSwitch::Current) };
            switch_to_chain(&mut self.connect_qmp(id).await?, root, &chain).await
        };
        match switch_result.await {
            Err(_) if !process.is_alive() => Ok(LayerSwitch::Current),
            switch_result => switch_result,
        }
    }
}

impl QemuDriver {
    /// Switches a VM to the larger top layer of a root disk that has grown, in case an earlier switch was interrupted.
    /// Otherwise, resizing the disk in QEMU would grow a layer that the pool lists as frozen.
    pub(super) async fn switch_layers_if_grown(
        &self,
        id: InstanceId,
        record: &VmRecord,
        desired_devices: &[Device],
    ) -> Result<(), BoxError> {
        let Some(root) = record.devices.as_ref().and_then(Devices::root_drive) else { return Ok(()) };
        let has_grown = |device: &Device| matches!(device, Device::Drive(device) if device.name == root.name && device.size > root.size);
        if desired_devices.iter().any(has_grown) {
            self.switch_to_listed_layers(id.into()).await.map(drop)
        } else {
            Ok(())
        }
    }
}

/// Switches a VM to `chain`. The caller holds the lock of its layers. Returns `LayerSwitch::Current` if the VM uses the
/// listed layers afterwards.
pub(super) async fn switch_to_chain(qmp: &mut Qmp, drive: &Drive, chain: &Chain) -> Result<LayerSwitch, BoxError> {
    let layers = chain.layers();
    let cache = drive.cache();
    let open_nodes = remove_unused_layer_nodes(qmp).await?;
    // `top_node_name` is the name of a layer's node while the layer is writable.
    let writable_index = layers.iter().rposition(|layer| open_nodes.contains(&layer.top_node_name()));
    let writable_index = writable_index.ok_or("the VM writes to none of the layers of its root disk: restart it")?;
    let writes_to_top = writable_index == chain.lower_layers.len();
    match qmp.run(&QueryStatus {}).await?.status {
        // The guest's memory was saved, so it cannot switch layers until it resumes.
        RunState::Postmigrate if writes_to_top => return Ok(LayerSwitch::Suspended),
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
    // `frozen_node_name(count)` is the name of the read-only node that presents the lowest `count` layers.
    let frozen_node_names = (1..layers.len()).filter_map(|count| chain.frozen_node_name(count));
    if open_nodes == frozen_node_names.chain([chain.top.top_node_name(), chain.top.file_node_name()]).collect() {
        return Ok(LayerSwitch::Current);
    }
    chain.refuse_external_data_files()?;
    for (lower_layer, layer) in layers[writable_index..].iter().zip(&layers[writable_index + 1..]) {
        let writable = true;
        qmp.add_block_node(&open_layer(chain, layer, writable, cache)?, |filename| layer.file_node(filename, cache))
            .await?;
        // The new node has no backing node (`None`) until `BlockdevSnapshot` puts it on top of the lower layer.
        qmp.run(&BlockdevAdd { node: layer.top_node(None, cache) }).await?;
        qmp.run(&BlockdevSnapshot { node: lower_layer.top_node_name(), overlay: layer.top_node_name() }).await?;
    }
    // Reopen all lower layers read-only, including the one just frozen: copies of the volume may share its file, so
    // QEMU must not keep a writable descriptor.
    for (index, layer) in chain.lower_layers.iter().enumerate() {
        if chain.frozen_node_name(index + 1).is_some_and(|name| !open_nodes.contains(&name)) {
            let writable = false;
            let file = open_layer(chain, layer, writable, cache)?;
            qmp.add_block_node(&file, |filename| chain.frozen_node(index, filename, cache)).await?;
        }
    }
    qmp.run(&BlockdevReopen { options: [chain.top.top_node(chain.frozen_node_name(chain.lower_layers.len()), cache)] })
        .await?;
    remove_unused_layer_nodes(qmp).await?;
    Ok(LayerSwitch::Current)
}

/// Opens a layer with the flags that QEMU would use, because QEMU rejects a descriptor with other flags.
fn open_layer(chain: &Chain, layer: &Layer, writable: bool, cache: Cache) -> std::io::Result<File> {
    block_in_place(|| {
        let flags = if cache.is_direct { OFlag::O_DIRECT } else { OFlag::empty() };
        File::options().read(true).write(writable).custom_flags(flags.bits()).open(chain.path(layer))
    })
}

/// Removes the nodes of layers that the guest does not use, and returns the names of the others.
async fn remove_unused_layer_nodes(qmp: &mut Qmp) -> Result<BTreeSet<String>, QmpError> {
    loop {
        let nodes = qmp.run(&QueryNamedBlockNodes { flat: true }).await?;
        let names: Vec<String> =
            nodes.into_iter().map(|node| node.node_name).filter(|name| is_layer_node(name)).collect();
        let mut used_names = BTreeSet::new();
        for name in &names {
            match qmp.run(&BlockdevDel { node_name: name.clone() }).await {
                Ok(_) => {}
                Err(QmpError::Refused { .. }) => drop(used_names.insert(name.clone())),
                Err(error) => return Err(error),
            }
        }
        // A removed node may have been the only user of another one.
        if used_names.len() == names.len() {
            return Ok(used_names);
        }
    }
}

#[cfg(test)]
mod tests;
