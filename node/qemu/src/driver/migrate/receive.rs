//! The target's side of a live migration.

use std::convert::Infallible;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec, MigrationStreams};
use basalt_model::InstanceId;
use basalt_runtime::{error_chain, fs, ignore_missing, spawn, spawn_blocking};
use basalt_vm::launch::{command_error, log_tail};
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::multifd::Endpoint;
use super::{
    DISK_READY_BYTE, DISK_SOCKET, DiskConnection, PROGRESS_INTERVAL, VmDescription, all_drives, nbd,
    progress_unless_in_state, split_connections,
};
use crate::driver::{QemuDriver, qmp_error};
use crate::hardware::{Device, Devices, Drive, Interface, engine_uid, name_in_guest};
use crate::qmp::{
    BlockExportAdd, Getfd, MigrateIncoming, MigrateSetParameters, NbdServerStart, NbdServerStop, Qmp, QmpError,
    QueryMigrate, QueryStatus, RunState,
};

/// How long to wait for the memory connection to close after the migration has completed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which received disk data is flushed to the host's storage.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);

/// Connects each disk to QEMU's NBD socket at `path` once the source starts to use it. The source uses the disks in the
/// order of `connections`.
pub(super) async fn connect_disks(path: PathBuf, connections: Vec<DiskConnection>) {
    let mut relays = Vec::new();
    for (device, mut connection) in connections {
        if !matches!(connection.read_u8().await, Ok(DISK_READY_BYTE)) {
            return;
        }
        match UnixStream::connect(&path).await {
            Ok(nbd_socket) => relays.push(spawn("disk of a VM", nbd::relay(connection, nbd_socket))),
            Err(error) => tracing::warn!(device, %error, "cannot connect a disk of an incoming VM"),
        }
    }
    // Remove the socket file before waiting for the relays. This task is cancelled when the memory transfer ends, so
    // code after the wait might never run.
    let _ = fs::remove_file(path);
    for relay in relays {
        if let Ok(Err(error)) = relay.join().await {
            tracing::debug!(%error, "the connection for a disk of an incoming VM has ended");
        }
    }
}

/// Tells QEMU to start receiving the memory of a VM. `endpoint` is QEMU's end of the memory connections.
pub(super) async fn start_incoming_migration(qmp: &mut Qmp, endpoint: Endpoint) -> Result<(), QmpError> {
    // After a migration, QEMU announces the VM's new location to the switches in several rounds. Use as few rounds as
    // possible: the announcements are lost while the interfaces are down, and the VM is announced again when it
    // resumes. Zero rounds would leave the NICs without an announce timer, and QEMU would crash when the guest resets
    // the NICs, as some guests do before they reboot.
    qmp.run(&MigrateSetParameters { parameters: json!({ "announce-rounds": 1 }) }).await?;
    let uri = endpoint.prepare(qmp).await?;
    qmp.run(&MigrateIncoming { uri }).await.map(drop)
}

impl QemuDriver {
    /// Creates the VM with the hardware that it has on the source member, which `source_description` lists.
    pub(super) async fn create_incoming_vm(
        &self,
        guest: &GuestSpec,
        source_description: &VmDescription,
    ) -> Result<(), Error> {
        let source_devices = source_description.vm_record.devices.as_ref();
        let source_devices = source_devices.ok_or_else(|| Error::Unsupported("the VM's devices are unknown".into()))?;
        let configured_devices = Device::list_for_guest(guest, source_devices.hardware_revision)
            .map(|(_, device)| device)
            .collect::<Result<Vec<_>, _>>()?;
        let devices = Devices::arrange_like_source(source_devices, configured_devices)?;
        self.clean_up(guest.id).await?;
        let (guest, hardware) = source_description.spec_and_hardware_to_resume(guest, devices, None)?;
        self.create_vm(&guest, &hardware, None).await?;
        // Register the interfaces with their switch now, while the VM still runs on the source, because the network
        // needs a moment to learn of new ports.
        for interface in hardware.devices.interfaces() {
            interface.tap().register(&*self.host.runner).await;
        }
        // Flush the disk data that was just copied now, because flushing it at the cutover would prolong the pause.
        self.flush_disks(guest.id).await
    }

    pub(super) async fn receive_guest(&self, id: InstanceId, connections: MigrationStreams) -> Result<(), Error> {
        let _allocation = self.reserve_memory(id).await?;
        tokio::select! {
            result = self.receive_memory_and_disks(id, connections) => result,
            never = self.flush_periodically(id) => match never {},
        }
    }

    /// Flushes received disk data periodically. Otherwise, the VM would be paused at the cutover until all of it is
    /// flushed.
    async fn flush_periodically(&self, id: InstanceId) -> Infallible {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            if let Err(error) = self.flush_disks(id).await {
                // `finish_receiving` does the final flush, and reports its failure.
                tracing::debug!(instance = %id, %error, "cannot write the disk of an incoming VM");
            }
        }
    }

    async fn receive_memory_and_disks(&self, id: InstanceId, connections: MigrationStreams) -> Result<(), Error> {
        let path: PathBuf = self.directory(id).file(DISK_SOCKET);
        let listen = || -> std::io::Result<File> {
            ignore_missing(fs::remove_file(&path))?;
            Ok(File::from(OwnedFd::from(UnixListener::bind(&path)?)))
        };
        let listener = listen().map_err(step_error(id, "connect its disk"))?;
        let (memory_connections, disks) = split_connections(connections);
        let relay_result = memory_connections.start_incoming_relay(self.directory(id).path(), engine_uid(id));
        let (endpoint, memory_relay) = relay_result.map_err(step_error(id, "connect its memory"))?;
        let devices: Vec<&String> = disks.iter().map(|(device, _)| device).collect();
        let setup = async {
            let mut qmp = self.connect_qmp(id).await?;
            qmp.run_with_descriptor(&Getfd { fdname: "disk" }, Some(&listener)).await?;
            qmp.run(&NbdServerStart { addr: json!({ "type": "fd", "data": { "str": "disk" } }) }).await?;
            for device in devices {
                // QEMU's block node of a disk has the name under which the guest sees the disk.
                let node = name_in_guest(device);
                let export = json!({ "type": "nbd", "id": node, "node-name": node, "name": device, "writable": true });
                qmp.run(&BlockExportAdd { export }).await?;
            }
            start_incoming_migration(&mut qmp, endpoint).await
        };
        setup.await.map_err(qmp_error(id, "start receiving it"))?;
        drop(listener);
        let _disk_relays = spawn("disks of a VM", connect_disks(path, disks));
        loop {
            let event = self.host.migration_events.notified();
            let has_relay_ended = memory_relay.is_finished();
            let query = async { self.connect_qmp(id).await?.run(&QueryMigrate {}).await };
            // `Ok(Ok(None))`: the migration has completed. `Ok(Ok(Some(_)))`: it continues. `Ok(Err(_))`: it has
            // failed.
            match query.await.map(|migration| progress_unless_in_state(migration, "completed")) {
                Ok(Ok(None)) => {
                    // QEMU's last messages may still be in transit: without them, the source would consider the
                    // migration failed.
                    let _ = timeout(CLOSE_TIMEOUT, memory_relay.join()).await;
                    return Ok(());
                }
                // With multifd, QEMU keeps waiting for a connection that was lost before the relay had connected it to
                // QEMU. The end of the relay is then the only sign of the failure.
                Ok(Ok(Some(migration))) if has_relay_ended && migration.status.as_deref() != Some("active") => {
                    let detail = "the connection to the source has ended".to_owned();
                    return Err(Error::StepFailed { id, action: "receive its memory", detail, source: None });
                }
                Ok(Ok(Some(_))) => drop(timeout(PROGRESS_INTERVAL, event).await),
                Ok(Err(detail)) => {
                    return Err(Error::StepFailed { id, action: "receive its memory", detail, source: None });
                }
                // QEMU exits if the migration stream is invalid.
                Err(error) => return Err(self.receive_error(id, error)),
            }
        }
    }

    pub(super) async fn finish_receiving(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        let query = async {
            let mut qmp = self.connect_qmp(id).await?;
            match qmp.run(&NbdServerStop {}).await {
                // The NBD server was already stopped.
                Ok(_) | Err(QmpError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
            qmp.run(&QueryStatus {}).await
        };
        match query.await.map_err(qmp_error(id, "disconnect its disk"))?.status {
            RunState::Paused => self.flush_disks(id).await,
            state => {
                let detail = format!("the migration stream is incomplete ({state:?})");
                Err(Error::StepFailed { id, action: "receive its memory", detail, source: None })
            }
        }
    }

    /// Brings up interfaces of an incoming VM.
    pub(super) async fn bring_up_interfaces(&self, id: InstanceId, interfaces: Vec<&Interface>) -> Result<(), Error> {
        for interface in interfaces {
            let result = interface.tap().bring_up(&*self.host.runner).await;
            result.map_err(command_error(id, "attach to the network"))?;
        }
        Ok(())
    }

    fn receive_error(&self, id: InstanceId, error: QmpError) -> Error {
        let log = log_tail(&self.directory(id).file("qemu.log"));
        let detail = if log.is_empty() { error_chain(&error) } else { log };
        Error::StepFailed { id, action: "receive its memory", detail, source: Some(Box::new(error)) }
    }

    /// Flushes the VM's writable disks to the host's storage, because the source deletes its copies of the disks after
    /// the migration.
    async fn flush_disks(&self, id: InstanceId) -> Result<(), Error> {
        let devices = self.host.read_vm_record(id)?.devices;
        let sync = move || all_drives(devices.as_ref()).filter(|drive| !drive.readonly).try_for_each(Drive::sync);
        let sync_result = spawn_blocking("sync disks", sync).await;
        sync_result.unwrap_or_else(|panic| Err(std::io::Error::other(panic))).map_err(step_error(id, "write its disk"))
    }
}
