//! `basalt import-vm`: make an instance of a virtual machine from VMware, VirtualBox, Hyper-V or Proxmox, or of a bare disk.
//!
//! ```text
//!  file ──source──> Vm, disks ──plan──> instance, volumes ──> --plan prints them
//!                             |                    |
//!                             '──reader──> pack ───┴──> backup files, made while they are sent ──> any member
//! ```
//!
//! Members import the disks like backups, so they need no new features, and no copy is made on this host.
//! **Invariants.** The files are untrusted: they may only reference files in their own directory or archive, and
//! [`image`] decides what QEMU may open. **Failure.** An import that fails or is interrupted removes what it has
//! created.

mod boot;
mod image;
mod manifest;
mod ovf;
mod pack;
mod plan;
mod proxmox;
mod reader;
mod runs;
mod source;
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
    /// Each volume with a client that targets its member.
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
    let mut created = CreatedObjects::default();
    let interrupt = Cell::new(InterruptMode::Abort);
    let result = {
        let mut work = Box::pin(run(context, &client, args, &mut created, &interrupt));
        tokio::select! {
            result = &mut work => result,
            ended = terminal::termination_signal() => match interrupt.get() {
                InterruptMode::Abort => ended.and_then(|()| bail!(INTERRUPTED)),
                InterruptMode::Defer | InterruptMode::Pending => {
                    interrupt.set(InterruptMode::Pending);
                    work.await
                }
            },
        }
    };
    if result.is_err() {
        created.remove(context, &client).await;
    }
    result
}

async fn run(
    context: &Context,
    client: &Client,
    args: ImportVm,
    created: &mut CreatedObjects,
    interrupt: &Cell<InterruptMode>,
) -> Result<()> {
    let mut source = SourceVm::read(&args.file, &pairs::parse_verbatim(&args.disks)?)?;
    let mut disks = Vec::new();
    let mut sizes = Vec::new();
    for (disk, file) in source.vm.disks.iter().zip(&source.disks) {
        let Some(file) = file else {
            sizes.push(disk.size.unwrap_or_default());
            disks.push(None);
            continue;
        };
        let reader = DiskReader::open(DiskImage::new(file.clone())?).await?;
        source::check_size(disk, &file.path, reader.size)?;
        sizes.push(reader.size);
        disks.push(Some(reader));
    }
    let firmware = detect_boot_settings(&mut source.vm, args.firmware, &mut disks).await?;
    let profiles = if args.profiles.is_empty() { vec!["default".to_owned()] } else { args.profiles };
    // `--target` applies only to the creation of the instance.
    let untargeted_client = client.with_target(None);
    let cluster = ClusterInfo {
        supported_keys: reference::read(&untargeted_client).await?,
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
        networks: networks.collect(),
        bus: args.bus,
    };
    check_networks(&untargeted_client, &options.networks).await?;
    let mut warnings = Vec::new();
    let plan = Plan::new(&source.vm, firmware, &sizes, options, &cluster, &mut warnings)?;
    warnings.iter().for_each(|text| context.warn(text));
    if args.plan {
        if let Some(target) = &args.target {
            check_target(&untargeted_client, target).await?;
        }
        return output::print(&output::to_yaml(&plan)?);
    }
    verify_checksums(source.checksums).await?;
    Box::pin(create_instance_and_volumes(client, args.storage.as_deref(), &plan, disks, created, interrupt)).await?;
    context.report(format!("Created instance {}", plan.name))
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
    let found = chosen_firmware.or(vm.firmware).or_else(|| boot::detect_firmware(&head));
    ensure!(
        found.is_some() || !boot::is_iso_image(&head),
        "this is an ISO image, not a disk: install from it with `basalt create NAME --iso FILE`"
    );
    found.context("the first disk is not bootable: if it is, add --firmware uefi or --firmware bios")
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
        let found = client.object::<Network>(name).await.with_context(|| format!("--network {name}"))?;
        ensure!(found.value.managed, "--network {name}: this is an interface of a member, not a network");
    }
    Ok(())
}

/// Checks that a member or @GROUP exists.
async fn check_target(client: &Client, target: &str) -> Result<()> {
    let (kind, name) = target.strip_prefix('@').map_or(("members", target), |group| ("groups", group));
    let found = client.get::<serde_json::Value>(Path::of("cluster").segment(kind).segment(name)).await;
    found.map(drop).with_context(|| format!("--target {target}"))
}

async fn verify_checksums(sums: Vec<Checksum>) -> Result<()> {
    let (bar, on_progress) = progress::transfer_bar("Checking");
    let verified = tokio::task::spawn_blocking(move || manifest::verify(&sums, on_progress)).await;
    bar.finish_and_clear();
    verified?
}

/// Creates the instance with its first disk, then the volumes for the others, on the same member.
async fn create_instance_and_volumes(
    client: &Client,
    pool: Option<&str>,
    plan: &Plan,
    disks: Vec<Option<DiskReader>>,
    created: &mut CreatedObjects,
    interrupt: &Cell<InterruptMode>,
) -> Result<()> {
    let mut disks = disks.into_iter();
    let first = disks.next().flatten().context("the VM has no disk")?;
    Box::pin(upload_disk(client, Path::of("instances"), pool, plan.backup_index(), first, interrupt)).await?;
    created.instance = Some(plan.name.clone());
    created.is_protected = plan.is_protected();
    check_interrupt(interrupt)?;
    if plan.volumes.is_empty() {
        return Ok(());
    }
    let client = client.with_target(None);
    let instance = client.instance(&plan.name).await?.value;
    let root = instance.expanded_devices.values().find(|device| device.get("path").is_some_and(|path| path == "/"));
    let pool = root.and_then(|root| root.get("pool")).context("the new instance has no root disk")?;
    // A single member reports the location `none`, which is not a valid target.
    let owner = client.with_target(Some(instance.location.as_str()).filter(|owner| *owner != "none"));
    let mut attached = Devices::new();
    for (volume, disk) in plan.volumes.iter().zip(disks) {
        if let Some(disk) = disk {
            Box::pin(upload_disk(&owner, Path::volumes(pool), None, volume.backup_index(), disk, interrupt)).await?;
        } else {
            interrupt.set(InterruptMode::Defer);
            owner.create_volume(pool, &volume.empty_volume_request()).await?;
        }
        created.volumes.push((owner.clone(), Path::volumes(pool).segment(&volume.volume)));
        check_interrupt(interrupt)?;
        attached.insert(volume.device.clone(), volume.disk_device(pool));
    }
    let attach = |devices: &mut Devices| {
        devices.extend(attached);
        Ok(())
    };
    Box::pin(device::change(&client, DeviceParent::Instance, &plan.name, attach)).await
}

/// Called after each disk: fails if Ctrl-C was pressed while it was deferred.
fn check_interrupt(interrupt: &Cell<InterruptMode>) -> Result<()> {
    ensure!(interrupt.replace(InterruptMode::Abort) != InterruptMode::Pending, INTERRUPTED);
    Ok(())
}

/// Sends a disk with its index to a collection, as a backup file.
async fn upload_disk(
    client: &Client,
    collection: Path,
    pool: Option<&str>,
    index: Index,
    mut disk: DiskReader,
    interrupt: &Cell<InterruptMode>,
) -> Result<()> {
    let extents = disk.find_data_extents().await?;
    let (out, file) = tokio::io::duplex(BUFFER_SIZE);
    let (bar, mut on_progress) = progress::transfer_bar(&format!("Importing {}", index.name));
    let write = async {
        match write(out, &index, &mut disk, &extents, &mut on_progress).await {
            // The server has closed the upload, and its response has the reason.
            Err(error) if is_broken_pipe(&error) => {}
            written => written?,
        }
        interrupt.set(InterruptMode::Defer);
        anyhow::Ok(())
    };
    let upload = async {
        let file = Content::Reader(Box::new(file));
        let sent = client.upload_backup(collection, file, None, pool, Box::new(|_, _| {})).await;
        sent.map_err(anyhow::Error::from)
    };
    let sent = try_join(write, Box::pin(upload)).await;
    bar.finish_and_clear();
    let ((), operation) = sent?;
    // The response arrives on completion, so this only reports the error.
    if !operation.succeeded() {
        client.wait(&operation).await?;
    }
    Ok(())
}

async fn write(
    mut out: DuplexStream,
    index: &Index,
    disk: &mut DiskReader,
    extents: &Extents,
    on_progress: &mut basalt_client::Progress,
) -> Result<()> {
    out.write_all(&pack::archive_prefix(index, extents)?).await?;
    disk.copy(extents, &mut out, on_progress).await?;
    Ok(out.write_all(&pack::archive_suffix(extents)).await?)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

impl CreatedObjects {
    /// Deletes the created objects, and warns about each one that cannot be deleted.
    async fn remove(self, context: &Context, client: &Client) {
        let client = client.with_target(None);
        if let Some(name) = self.instance {
            let deleted = async {
                if self.is_protected {
                    let unset = serde_json::json!({ "config": { DELETE_PROTECTION_KEY: "" } });
                    client
                        .apply(basalt_client::Method::PATCH, Path::of("instances").segment(&name), Some(&unset))
                        .await?;
                }
                client.wait(&client.delete_instance(&name, false).await?).await
            };
            if let Err(error) = deleted.await {
                context.warn(&format!("the incomplete instance {name} is still there: {error}"));
            }
        }
        for (owner, volume) in self.volumes {
            let deleted = owner.apply(basalt_client::Method::DELETE, volume.clone(), None::<&()>).await;
            if let Err(error) = deleted {
                context.warn(&format!("the storage volume {volume} is still there: {error}"));
            }
        }
    }
}
