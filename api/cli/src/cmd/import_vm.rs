//! `basalt import-vm`: creates an instance from a VMware, VirtualBox, Hyper-V or Proxmox VM, or from a disk image.
//!
//! ```text
//!  file ──source──> Vm, disks ──plan──> instance, volumes ──> --plan prints them
//!                             |                    |
//!                             '──reader──> pack ───┴──> backup files, made while they are sent ──> any member
//! ```
//!
//! The labels `source`, `plan`, `reader` and `pack` are submodules. A backup file begins with an index (`Index`), which
//! describes its instance or volume.
//!
//! The disks are uploaded as backup files, so the server needs no special support, and no copy is made on this host.
//!
//! The input files are untrusted: they may only reference files in their own directory or archive, and the module
//! `image` decides what QEMU may open. An import that fails or is interrupted removes what it has created.

mod boot;
mod image;
mod manifest;
mod ovf;
mod pack;
mod plan;
mod proxmox;
mod reader;
// The ranges of a disk that hold data.
mod runs;
mod source;
// Reads the input files: files on this host, and members of tar archives.
mod stored;
mod vm;
mod xml;

use std::cell::Cell;
use std::io;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use basalt_client::{Client, Path, Source as Content};
use basalt_types::backup_file::Index;
use basalt_types::network::Network;
use basalt_types::profile::Profile;
use basalt_types::{Devices, Map};
use clap::Args;
use futures_util::future::try_join;
use tokio::io::{AsyncWriteExt, DuplexStream};

use self::image::DiskImage;
use self::manifest::Checksum;
use self::plan::{ClusterInfo, ImportOptions, Plan};
use self::reader::DiskReader;
use self::runs::Extents;
use self::source::SourceVm;
use self::vm::{Bus, DELETE_PROTECTION_KEY, Firmware, Vm};
use crate::cmd::device::{self, DeviceParent};
use crate::context::Context;
use crate::{output, pairs, progress, reference, terminal};

/// Size of the pipe between the disk reader and the upload, in bytes.
const BUFFER_SIZE: usize = 4 << 20;
const INTERRUPTED: &str = "interrupted: nothing was imported";

#[derive(Debug, Args)]
pub(crate) struct ImportVm {
    /// VM (.ova, .ovf or Proxmox .conf), or its only disk (vmdk, vhdx, vhd, vdi, qcow2 or raw)
    file: PathBuf,
    /// Name of the new instance [default: derived from the VM name]
    #[arg(long)]
    name: Option<String>,
    /// Location of a VM disk, such as scsi0=web.qcow2 [default: next to the file]
    #[arg(long = "disk", value_name = "DISK=FILE")]
    disks: Vec<String>,
    /// Map a source network, such as vmbr0=lan; without SOURCE=, map all remaining ones [default: the profiles'
    /// network]
    #[arg(long = "network", value_name = "[SOURCE=]NETWORK")]
    networks: Vec<String>,
    /// Storage pool of the disks [default: the default profile's pool]
    #[arg(short, long, value_name = "POOL")]
    storage: Option<String>,
    /// Apply a profile; can be repeated, applied in order [default: default]
    #[arg(short, long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// Target member or @GROUP
    #[arg(long, value_name = "MEMBER")]
    target: Option<String>,
    /// Boot firmware [default: detected from the VM definition or disk]
    #[arg(long, value_enum)]
    firmware: Option<Firmware>,
    /// Disk bus [default: the original bus if it exists here, else sata for Windows, else virtio-scsi]
    #[arg(long, value_enum)]
    bus: Option<Bus>,
    /// Only show what would be created
    #[arg(long)]
    plan: bool,
}

/// The objects created so far, which a failed import removes.
#[derive(Debug, Default)]
struct CreatedObjects {
    instance: Option<String>,
    /// Whether the instance is protected from deletion.
    is_protected: bool,
    /// For each volume, a client that directs its requests to the volume's member, and the volume's API path.
    volumes: Vec<(Client, Path)>,
}

/// How Ctrl-C is handled at the current stage of the import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InterruptMode {
    /// Ctrl-C aborts the import at once. The server discards an incomplete disk.
    Abort,
    /// Ctrl-C is deferred: the server has a whole disk, and will create an instance or volume from it.
    Defer,
    /// Ctrl-C was pressed while it was deferred.
    Pending,
}

pub(crate) async fn import(context: &Context, args: ImportVm) -> Result<()> {
    let client = context.client()?.with_target(args.target.as_deref());
    let mut created_objects = CreatedObjects::default();
    let interrupt_mode = Cell::new(InterruptMode::Abort);
    let result = {
        let mut import_task = Box::pin(run(context, &client, args, &mut created_objects, &interrupt_mode));
        tokio::select! {
            result = &mut import_task => result,
            signal_result = terminal::termination_signal() => match interrupt_mode.get() {
                InterruptMode::Abort => signal_result.and_then(|()| bail!(INTERRUPTED)),
                InterruptMode::Defer | InterruptMode::Pending => {
                    interrupt_mode.set(InterruptMode::Pending);
                    import_task.await
                }
            },
        }
    };
    if result.is_err() {
        created_objects.remove(context, &client).await;
    }
    result
}

async fn run(
    context: &Context,
    client: &Client,
    args: ImportVm,
    created_objects: &mut CreatedObjects,
    interrupt_mode: &Cell<InterruptMode>,
) -> Result<()> {
    let mut source = SourceVm::read(&args.file, &pairs::parse_verbatim(&args.disks)?)?;
    let mut disks = Vec::new();
    let mut disk_sizes = Vec::new();
    for (disk, file) in source.vm.disks.iter().zip(&source.disks) {
        // A disk without a file has no reader, and becomes an empty volume.
        let Some(file) = file else {
            disk_sizes.push(disk.size.unwrap_or_default());
            disks.push(None);
            continue;
        };
        let reader = DiskReader::open(DiskImage::new(file.clone())?).await?;
        source::check_size(disk, &file.path, reader.size)?;
        disk_sizes.push(reader.size);
        disks.push(Some(reader));
    }
    let firmware = detect_boot_settings(&mut source.vm, args.firmware, &mut disks).await?;
    let profiles = if args.profiles.is_empty() { vec!["default".to_owned()] } else { args.profiles };
    // `--target` applies only to the creation of the instance.
    let untargeted_client = client.with_target(None);
    let cluster = ClusterInfo {
        // `reference` reads the server's tables of configuration keys.
        supported_keys: reference::read_key_tables(&untargeted_client).await?,
        profile_devices: profile_devices(&untargeted_client, &profiles).await?,
    };
    let networks = args.networks.iter().map(|text| {
        let (source, network) = text.rsplit_once('=').unwrap_or(("", text.as_str()));
        (source.to_owned(), network.to_owned())
    });
    let options = ImportOptions {
        name: args.name,
        profiles,
        pool: args.storage.clone(),
        network_mapping: networks.collect(),
        bus: args.bus,
    };
    check_networks(&untargeted_client, &options.network_mapping).await?;
    let mut warnings = Vec::new();
    let plan = Plan::new(&source.vm, firmware, &disk_sizes, options, &cluster, &mut warnings)?;
    warnings.iter().for_each(|text| context.queue_warning(text));
    if args.plan {
        if let Some(target) = &args.target {
            check_target(&untargeted_client, target).await?;
        }
        return output::print(&output::to_yaml(&plan)?);
    }
    verify_checksums(source.checksums).await?;
    Box::pin(create_instance_and_volumes(
        client,
        args.storage.as_deref(),
        &plan,
        disks,
        created_objects,
        interrupt_mode,
    ))
    .await?;
    context.report_success(format!("Created instance {}", plan.name))
}

/// Detects the VM's unspecified properties from its first disk. Returns its firmware.
async fn detect_boot_settings(
    vm: &mut Vm,
    chosen_firmware: Option<Firmware>,
    disks: &mut [Option<DiskReader>],
) -> Result<Firmware> {
    let disk = disks.first_mut().and_then(Option::as_mut).context("the VM has no disk")?;
    let head = disk.read_head(boot::DETECTION_BYTES).await?;
    vm.is_windows |= boot::is_windows(&head);
    let firmware = chosen_firmware.or(vm.firmware).or_else(|| boot::detect_firmware(&head));
    ensure!(
        firmware.is_some() || !boot::is_iso_image(&head),
        "this is an ISO image, not a disk: install from it with `basalt create NAME --iso FILE`"
    );
    firmware.context("the first disk is not bootable: if it is, add --firmware uefi or --firmware bios")
}

/// Merges the devices of several profiles. Later profiles take precedence.
async fn profile_devices(client: &Client, profiles: &[String]) -> Result<Devices> {
    let mut devices = Devices::new();
    for name in profiles {
        devices.extend(client.object::<Profile>(name).await?.value.devices);
    }
    Ok(devices)
}

/// Checks that the chosen networks exist. The server omits an interface whose network is missing, but reports that only
/// after the upload.
async fn check_networks(client: &Client, networks: &Map) -> Result<()> {
    for name in networks.values() {
        let network = client.object::<Network>(name).await.with_context(|| format!("--network {name}"))?;
        ensure!(network.value.managed, "--network {name}: this is an interface of a member, not a network");
    }
    Ok(())
}

/// Checks that a member or @GROUP exists.
async fn check_target(client: &Client, target: &str) -> Result<()> {
    let (kind, name) = target.strip_prefix('@').map_or(("members", target), |group| ("groups", group));
    let lookup_result =
        client.get::<serde_json::Value>(Path::of_collection("cluster").segment(kind).segment(name)).await;
    lookup_result.map(drop).with_context(|| format!("--target {target}"))
}

async fn verify_checksums(checksums: Vec<Checksum>) -> Result<()> {
    let (bar, on_progress) = progress::transfer_bar("Checking");
    let verify_result = tokio::task::spawn_blocking(move || manifest::verify(&checksums, on_progress)).await;
    bar.finish_and_clear();
    verify_result?
}

/// Creates the instance with its first disk, then the volumes for the others, on the same member.
async fn create_instance_and_volumes(
    client: &Client,
    pool: Option<&str>,
    plan: &Plan,
    disks: Vec<Option<DiskReader>>,
    created_objects: &mut CreatedObjects,
    interrupt_mode: &Cell<InterruptMode>,
) -> Result<()> {
    let mut disks = disks.into_iter();
    let first_disk = disks.next().flatten().context("the VM has no disk")?;
    Box::pin(upload_disk(
        client,
        Path::of_collection("instances"),
        pool,
        plan.backup_index(),
        first_disk,
        interrupt_mode,
    ))
    .await?;
    created_objects.instance = Some(plan.name.clone());
    created_objects.is_protected = plan.is_protected();
    check_interrupt(interrupt_mode)?;
    if plan.volumes.is_empty() {
        return Ok(());
    }
    let client = client.with_target(None);
    let instance = client.instance(&plan.name).await?.value;
    let root = instance.expanded_devices.values().find(|device| device.get("path").is_some_and(|path| path == "/"));
    let pool = root.and_then(|root| root.get("pool")).context("the new instance has no root disk")?;
    // A server that is the only member reports the location `none`, which is not a valid value for `target=`.
    let member_client = client.with_target(Some(instance.location.as_str()).filter(|member| *member != "none"));
    let mut volume_devices = Devices::new();
    for (volume, disk) in plan.volumes.iter().zip(disks) {
        if let Some(disk) = disk {
            Box::pin(upload_disk(
                &member_client,
                Path::volumes(pool),
                None,
                volume.backup_index(),
                disk,
                interrupt_mode,
            ))
            .await?;
        } else {
            interrupt_mode.set(InterruptMode::Defer);
            member_client.create_volume(pool, &volume.empty_volume_request()).await?;
        }
        created_objects.volumes.push((member_client.clone(), Path::volumes(pool).segment(&volume.volume)));
        check_interrupt(interrupt_mode)?;
        volume_devices.insert(volume.device_name.clone(), volume.disk_device(pool));
    }
    let attach_volumes = |devices: &mut Devices| {
        devices.extend(volume_devices);
        Ok(())
    };
    Box::pin(device::change(&client, DeviceParent::Instance, &plan.name, attach_volumes)).await
}

/// Called after each disk: fails if Ctrl-C was pressed while it was deferred.
fn check_interrupt(interrupt_mode: &Cell<InterruptMode>) -> Result<()> {
    ensure!(interrupt_mode.replace(InterruptMode::Abort) != InterruptMode::Pending, INTERRUPTED);
    Ok(())
}

/// Uploads a disk with its index as a backup file. `collection` is the API path of the instances, or of a pool's
/// volumes. `pool` is the pool for an instance's root disk.
async fn upload_disk(
    client: &Client,
    collection: Path,
    pool: Option<&str>,
    index: Index,
    mut disk: DiskReader,
    interrupt_mode: &Cell<InterruptMode>,
) -> Result<()> {
    let extents = disk.find_data_extents().await?;
    let (pipe_writer, file) = tokio::io::duplex(BUFFER_SIZE);
    let (bar, mut on_progress) = progress::transfer_bar(&format!("Importing {}", index.name));
    let write_task = async {
        match write_archive(pipe_writer, &index, &mut disk, &extents, &mut on_progress).await {
            // The server has closed the upload, and its response has the reason.
            Err(error) if is_broken_pipe(&error) => {}
            write_result => write_result?,
        }
        interrupt_mode.set(InterruptMode::Defer);
        anyhow::Ok(())
    };
    let upload = async {
        let file = Content::Reader(Box::new(file));
        // The object keeps the name in its index, and `write_task` reports the progress.
        let new_name = None;
        let upload_result = client.upload_backup(collection, file, new_name, pool, Box::new(|_, _| {})).await;
        upload_result.map_err(anyhow::Error::from)
    };
    let upload_result = try_join(write_task, Box::pin(upload)).await;
    bar.finish_and_clear();
    let ((), operation) = upload_result?;
    // The server responds when the operation has ended, so waiting only fetches its error.
    if !operation.succeeded() {
        client.wait(&operation).await?;
    }
    Ok(())
}

/// Writes the backup file of a disk: the index, and the disk's data extents.
async fn write_archive(
    mut writer: DuplexStream,
    index: &Index,
    disk: &mut DiskReader,
    extents: &Extents,
    on_progress: &mut basalt_client::Progress,
) -> Result<()> {
    writer.write_all(&pack::archive_prefix(index, extents)?).await?;
    disk.copy(extents, &mut writer, on_progress).await?;
    Ok(writer.write_all(&pack::archive_suffix(extents)).await?)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

impl CreatedObjects {
    /// Deletes the created objects, and warns about each one that cannot be deleted.
    async fn remove(self, context: &Context, client: &Client) {
        let client = client.with_target(None);
        if let Some(name) = self.instance {
            let delete_instance = async {
                if self.is_protected {
                    let unprotect_patch = serde_json::json!({ "config": { DELETE_PROTECTION_KEY: "" } });
                    client
                        .submit_and_wait(
                            basalt_client::Method::PATCH,
                            Path::of_collection("instances").segment(&name),
                            Some(&unprotect_patch),
                        )
                        .await?;
                }
                let force = false;
                client.wait(&client.delete_instance(&name, force).await?).await
            };
            if let Err(error) = delete_instance.await {
                context.queue_warning(&format!("the incomplete instance {name} is still there: {error}"));
            }
        }
        for (member_client, volume) in self.volumes {
            let delete_result =
                member_client.submit_and_wait(basalt_client::Method::DELETE, volume.clone(), None::<&()>).await;
            if let Err(error) = delete_result {
                context.queue_warning(&format!("the storage volume {volume} is still there: {error}"));
            }
        }
    }
}
