//! `basalt launch` and `basalt create`.

// Finds and uploads the ISO volumes for a VM's CD drives.
mod cds;
mod vm;

use anyhow::{Result, anyhow};
use basalt_client::Client;
use basalt_types::Devices;
use basalt_types::image::{Image, PostSource};
use basalt_types::instance::{Instance, Post, Put, Source};
use basalt_types::operation::Operation;
use clap::Args;

use super::image::{self, remote};
use crate::context::Context;
use crate::{edit, flags, output, pairs};
use vm::{OS_KEY, VmOptions};

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Image alias or fingerprint, or REMOTE:ALIAS for another cluster or image server (`images:` is the public one)
    #[arg(required_unless_present_any = ["empty", "iso"])]
    pub(crate) image: Option<String>,
    /// Name of the new instance [default: a generated name]
    pub(crate) name: Option<String>,
    /// Set a configuration key
    #[arg(short, long = "config", value_name = "KEY=VALUE")]
    config: Vec<String>,
    /// Add a device, or override keys of a profile device
    #[arg(short, long = "device", value_name = "NAME,KEY=VALUE...")]
    devices: Vec<String>,
    /// Apply a profile; can be repeated, applied in order
    #[arg(short, long = "profile", value_name = "NAME")]
    pub(crate) profiles: Vec<String>,
    /// Apply no profiles, not even the default one
    #[arg(long, conflicts_with = "profiles")]
    no_profiles: bool,
    /// Connect the first interface to this network; it keeps its other keys from the profiles
    #[arg(short, long, value_name = "NAME")]
    network: Option<String>,
    /// Storage pool of the root disk; it keeps its other keys from the profiles
    #[arg(short, long, value_name = "NAME")]
    storage: Option<String>,
    /// Target member or @GROUP
    #[arg(long, value_name = "MEMBER|@GROUP")]
    target: Option<String>,
    /// Set limits.cpu and limits.memory as a CPU count and GiB of memory, such as c2-m4
    #[arg(short = 't', long = "type", value_name = "TYPE", default_value = "", hide_default_value = true)]
    instance_type: String,
    /// Delete the instance when it stops
    #[arg(short, long)]
    ephemeral: bool,
    /// Create a virtual machine instead of a container (experimental: a microVM, with -c vm.engine=micro)
    #[arg(long)]
    vm: bool,
    /// Create an empty root disk; the only argument is then the name
    #[arg(long, conflicts_with = "name")]
    empty: bool,
    /// Install a VM from this ISO volume or file (uploaded first); implies --vm and --empty
    #[arg(long, value_name = "VOLUME|FILE", conflicts_with = "name", value_hint = clap::ValueHint::FilePath)]
    iso: Option<String>,
    /// Configure a VM for Windows: a TPM, disks and interfaces that Windows Setup detects, sufficient CPUs, memory and
    /// disk space, and the virtio-win driver ISO volume; implies --vm [default: on for Windows images]
    #[arg(long)]
    windows: bool,
    /// Description of the instance
    #[arg(long)]
    description: Option<String>,
    /// Show which member would get the instance and why, without creating it
    #[arg(long, conflicts_with = "iso")]
    plan: bool,
}

pub(crate) async fn create(context: &Context, mut args: Create, start: bool) -> Result<()> {
    args.empty |= args.iso.is_some();
    args.vm |= args.iso.is_some() || args.windows;
    let client = context.client()?.with_target(args.target.as_deref());
    let (source, image) = if args.empty {
        (Source { kind: "none".to_owned(), ..Source::default() }, None)
    } else {
        match resolve_image(context, &client, args.image.as_deref().unwrap_or_default(), args.vm).await {
            Ok(source_and_image) => source_and_image,
            Err(error) => return Err(Box::pin(add_other_errors(&client, args, error)).await),
        }
    };
    let image_os = if args.vm { image.and_then(|mut image| image.properties.remove("os")) } else { None };
    let iso = args.iso.take();
    let target = args.target.take();
    let is_windows = args.windows;
    let is_plan_only = args.plan;
    let mut request_body = build_request(&client, args, source, start).await?;
    // A Windows image implies `--windows`, unless the request sets `image.os` (`OS_KEY`): a user who sets that key is
    // expected to configure the virtual hardware too.
    let windows_from_image =
        image_os.filter(|os| os.to_lowercase().contains("windows") && !request_body.config.contains_key(OS_KEY));
    let windows_os = windows_from_image.or_else(|| is_windows.then(|| "Windows".to_owned()));
    // One of the pending warnings is printed after the request: advice about missing Windows drivers if the VM was
    // created, or a note that the uploaded ISO volume is kept if the creation failed.
    let pending_warnings = if iso.is_some() || windows_os.is_some() {
        Box::pin(vm::apply_options(
            context,
            &mut request_body,
            &VmOptions { iso, windows_os, placement_target: target },
        ))
        .await?
    } else {
        vm::PendingWarnings::default()
    };
    if is_plan_only {
        return output::print(&output::to_yaml(&client.plan_instance(&request_body).await?)?);
    }
    let creation_result = Box::pin(async {
        let operation = client.create_instance(&request_body).await?;
        let name = instance_name(&operation).unwrap_or_else(|| request_body.name.clone());
        let activity = if start { format!("Launching {name}") } else { format!("Creating {name}") };
        context.wait_for(&client, &operation, &activity).await?;
        anyhow::Ok(name)
    })
    .await;
    if let Some(warning) = pending_warnings.warning(creation_result.as_deref().ok()) {
        context.queue_warning(&warning);
    }
    let name = creation_result?;
    context.report_success(format!("{} {name}", if start { "Launched" } else { "Created" }))
}

/// Extends the error for a missing image with any other reason for which the server would refuse the instance.
async fn add_other_errors(client: &Client, args: Create, error: anyhow::Error) -> anyhow::Error {
    if !error.downcast_ref::<basalt_client::Error>().is_some_and(basalt_client::Error::is_not_found) {
        return error;
    }
    let empty_source = Source { kind: "none".to_owned(), ..Source::default() };
    let start = false;
    let Ok(request_body) = build_request(client, args, empty_source, start).await else { return error };
    match client.plan_instance(&request_body).await {
        Err(plan_error) if plan_error.code() == Some(400) => {
            anyhow!("{error}\nAlso: {}", flags::reword_error(&plan_error.to_string()))
        }
        Ok(_) | Err(_) => error,
    }
}

async fn build_request(client: &Client, args: Create, source: Source, start: bool) -> Result<Post> {
    // With `--empty`, the only positional argument is the name, which clap has stored in `image`.
    let name = if args.empty { args.image } else { args.name };
    let mut config = pairs::parse(&args.config)?;
    let stdin_fields: Put = edit::read_optional_object(&Instance::default())?;
    // Standard input may hold the `config show` output of another instance, whose `volatile.*` keys must not be copied.
    let input_keys =
        stdin_fields.config.unwrap_or_default().into_iter().filter(|(key, _)| !key.starts_with("volatile."));
    for (key, value) in input_keys {
        config.entry(key).or_insert(value);
    }
    let mut devices = stdin_fields.devices.unwrap_or_default();
    for (name, keys) in pairs::parse_devices(&args.devices)? {
        devices.entry(name).or_default().extend(keys);
    }
    if let Some(network) = &args.network {
        devices.entry("eth0".to_owned()).or_default().insert("network".to_owned(), network.clone());
    }
    if let Some(pool) = &args.storage {
        devices.entry("root".to_owned()).or_default().insert("pool".to_owned(), pool.clone());
    }
    let profiles = if args.no_profiles {
        Some(Vec::new())
    } else {
        Some(args.profiles).filter(|names| !names.is_empty()).or(stdin_fields.profiles)
    };
    inherit_devices(client, profiles.as_deref(), &mut devices).await?;
    let mut set_device_keys = |device: &str, pairs: &[(&str, &str)]| {
        let device = devices.entry(device.to_owned()).or_default();
        device.extend(pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())));
    };
    if args.network.is_some() {
        set_device_keys("eth0", &[("type", "nic"), ("name", "eth0")]);
    }
    if args.storage.is_some() {
        set_device_keys("root", &[("type", "disk"), ("path", "/")]);
    }
    Ok(Post {
        name: name.unwrap_or_default(),
        kind: if args.vm { "virtual-machine" } else { "container" }.to_owned(),
        source,
        start,
        instance_type: args.instance_type,
        architecture: stdin_fields.architecture.unwrap_or_default(),
        config,
        devices,
        ephemeral: args.ephemeral || stdin_fields.ephemeral.unwrap_or_default(),
        profiles,
        stateful: stdin_fields.stateful.unwrap_or_default(),
        description: args.description.or(stdin_fields.description).unwrap_or_default(),
    })
}

/// Completes each device without a type from the profile device of the same name. This is necessary because an instance
/// device replaces the whole profile device.
async fn inherit_devices(client: &Client, profiles: Option<&[String]>, devices: &mut Devices) -> Result<()> {
    if devices.values().all(|device| device.contains_key("type")) {
        return Ok(());
    }
    let default_profiles = ["default".to_owned()];
    for name in profiles.unwrap_or(&default_profiles).iter().rev() {
        let profile = client.object::<basalt_types::profile::Profile>(name).await?.value;
        for (device, keys) in devices.iter_mut().filter(|(_, keys)| !keys.contains_key("type")) {
            for (key, value) in profile.devices.get(device).into_iter().flatten() {
                // `network` replaces `nictype` and `parent`, so these are not inherited.
                if !(keys.contains_key("network") && ["nictype", "parent"].contains(&key.as_str())) {
                    keys.entry(key.clone()).or_insert_with(|| value.clone());
                }
            }
        }
    }
    Ok(())
}

pub(super) async fn image_source(context: &Context, client: &Client, image: &str, is_vm: bool) -> Result<Source> {
    Ok(resolve_image(context, client, image, is_vm).await?.0)
}

/// Resolves an image name to an instance source. Also returns the image, unless it is on an image server.
async fn resolve_image(
    context: &Context,
    client: &Client,
    image: &str,
    is_vm: bool,
) -> Result<(Source, Option<Image>)> {
    let kind = "image".to_owned();
    let image = remote::strip_current_remote(context, image)?;
    if let Some(remote_image) = remote::find(context, image, is_vm).await? {
        let PostSource { mode, server, protocol, alias, fingerprint, certificate, secret, project, .. } =
            remote_image.source;
        let source = Source {
            kind,
            mode,
            server,
            protocol,
            alias,
            fingerprint,
            certificate,
            secret,
            project,
            ..Source::default()
        };
        return Ok((source, remote_image.image));
    }
    let image = image::find(client, image).await?.value;
    Ok((Source { kind, fingerprint: image.fingerprint.clone(), ..Source::default() }, Some(image)))
}

/// Name of the instance from the resources of an operation.
pub(super) fn instance_name(operation: &Operation) -> Option<String> {
    let urls = operation.resources.as_ref()?.get("instances")?;
    let path = urls.first()?.split('?').next()?;
    path.rsplit('/').next().filter(|name| !name.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_comes_from_the_operation() {
        let resources = [("instances".to_owned(), vec!["/1.0/instances/calm-otter?project=p".to_owned()])].into();
        let operation = Operation { resources: Some(resources), ..Operation::default() };
        assert_eq!(instance_name(&operation).as_deref(), Some("calm-otter"));
        assert_eq!(instance_name(&Operation::default()), None);
    }
}
