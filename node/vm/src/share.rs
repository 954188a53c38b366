//! Prepares the configuration share, the directory from which a VM starts its guest agent, before each start.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use basalt_driver::{Error, GuestSpec, Nic};
use basalt_model::InstanceId;
use basalt_runtime::{BoxError, CommandRunner, error_chain, spawn_blocking};

use crate::agent::{Keys, METADATA, Mount, NamedInterface, Share, Templates, cd, find_agent_program};
use crate::process::engine_uid;

/// Fills the directory that the guest mounts. `mounts` are the host directories that the guest agent then mounts. If
/// the host has no guest agent installed, the directory stays empty, and the driver's `probe` reports that.
pub async fn prepare(runner: &dyn CommandRunner, guest: &GuestSpec, mounts: Vec<Mount>) -> Result<(), Error> {
    let spec = guest.clone();
    let result = spawn_blocking("write the share", move || write(&spec, &mounts)).await;
    result.unwrap_or_else(|panic| Err(panic.into())).map_err(|error| prepare_error(guest.id, error))?;
    write_cd(runner, guest).await
}

/// Writes the share to a CD image, if the VM has a CD device for the guest agent. The CD is for guests whose kernels
/// cannot mount the share.
pub async fn write_cd(runner: &dyn CommandRunner, guest: &GuestSpec) -> Result<(), Error> {
    let vm = guest.vm()?;
    match vm.agent_cd_device {
        Some(_) => cd::write(runner, &vm.state_directory).await.map_err(|error| prepare_error(guest.id, error)),
        None => Ok(()),
    }
}

fn prepare_error(id: InstanceId, error: BoxError) -> Error {
    Error::StepFailed {
        id,
        action: "prepare the share for the agent",
        detail: error_chain(&*error),
        source: Some(error),
    }
}

fn write(guest: &GuestSpec, mounts: &[Mount]) -> Result<(), BoxError> {
    let vm = guest.vm()?;
    let user = engine_uid(guest.id);
    let directory = vm.state_directory.join("config");
    let Ok(program) = find_agent_program() else {
        std::fs::create_dir_all(directory)?;
        return Ok(());
    };
    // The TLS keys for the connection between the host and the guest agent.
    let keys = Keys::load_or_make(&vm.state_directory)?;
    let mut rendered_templates = read_rendered_templates(&vm.rendered_templates_directory)?;
    // The file `METADATA` is not a template: it says where in the guest each template belongs.
    let metadata = rendered_templates.remove(METADATA);
    let templates = metadata.as_ref().map(|metadata| Templates { metadata, rendered: &rendered_templates });
    let interfaces: Vec<NamedInterface> =
        if vm.agent_renames_interfaces { guest.nics.iter().map(named_interface).collect() } else { Vec::new() };
    let interfaces = &interfaces;
    let has_api = guest.has_guest_api;
    let share = Share {
        agent_program: program,
        keys: &keys,
        templates,
        mounts,
        interfaces,
        has_guest_api: has_api,
        engine_uid_and_gid: (user, user),
    };
    Ok(share.write(&directory)?)
}

/// Describes an interface that the guest agent renames when it starts. An MTU of 0 leaves the MTU unchanged.
fn named_interface(nic: &Nic) -> NamedInterface {
    let device_name = nic.device.clone();
    let nic_name = nic.name.clone();
    NamedInterface { device_name, nic_name, mac_address: nic.mac.to_string(), mtu: nic.mtu.unwrap_or(0) }
}

/// Reads the rendered file templates of the VM's image. Returns their contents by file name.
fn read_rendered_templates(directory: &Path) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        result => result?,
    };
    let mut files = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        files.insert(entry.file_name().to_string_lossy().into_owned(), std::fs::read(entry.path())?);
    }
    Ok(files)
}
