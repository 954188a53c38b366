//! `basalt init`: creates a cluster on this host, or joins an existing one, and creates the first pool, network and
//! default profile of a new cluster. Completed steps are skipped, so an interrupted init can simply be run again.

mod address;
pub(super) mod ask;
mod plan;
mod preseed;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Object, Path, Token};
use basalt_types::cluster::JoinToken;
use basalt_types::network::{self, Network};
use basalt_types::pool::{self, Pool};
use basalt_types::profile::{self, Profile};
use basalt_types::project::Project;
use basalt_types::{server, volume};
use clap::Args;

use crate::context::Context;
use crate::{edit, output};
use plan::{Membership, Plan, ProjectNetwork, Resources, Volume};

/// Time limit until a new cluster responds.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the creation of a pool or network.
const CREATE_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Args)]
pub(crate) struct Init {
    /// Create a cluster with default settings, without prompting
    #[arg(long, conflicts_with_all = ["preseed", "join"])]
    auto: bool,
    /// Read the settings from a YAML file, or from standard input
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", conflicts_with = "join")]
    preseed: Option<PathBuf>,
    /// Join a cluster using a token from `basalt cluster token NAME`
    #[arg(long, value_name = "TOKEN")]
    join: Option<String>,
    /// Name of this member [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// API address of this member, HOST or HOST:PORT [default: the address of the default route]
    #[arg(long)]
    address: Option<String>,
    /// Storage driver of the pool `default` [default: zfs if the kernel has it, else btrfs, else dir]
    #[arg(long, value_name = "DRIVER", value_parser = plan::DRIVERS)]
    storage_driver: Option<String>,
    /// Size of the pool's loop file (zfs, btrfs), such as 20GiB
    #[arg(long, value_name = "SIZE")]
    storage_size: Option<String>,
    /// Location of the pool: a device, a dataset or a directory
    #[arg(long, value_name = "PATH")]
    storage_source: Option<String>,
    /// Ceph user of the pool, without `client.`
    #[arg(long, value_name = "NAME", required_if_eq("storage_driver", "ceph"), requires = "storage_driver")]
    storage_ceph_user: Option<String>,
    /// Address and prefix of the bridge, such as 10.7.0.1/24 [default: a free subnet]
    #[arg(long, value_name = "CIDR")]
    network_address: Option<String>,
}

pub(crate) async fn init(context: &Context, args: Init) -> Result<()> {
    let client = context.conf.local_client();
    let plan = if let Some(path) = &args.preseed {
        preseed::Preseed::read(&read_file_or_stdin(path)?)?.into_plan(&client).await?
    } else if let Some(token) = &args.join {
        join_plan(token, args.address.as_deref())?
    } else if args.auto || has_settings(&args) {
        auto_plan(&client, &args).await?
    } else if io::stdin().is_terminal() {
        ask::plan(&client).await?
    } else {
        bail!("init needs a terminal for its prompts: use --auto, --preseed FILE or --join TOKEN instead");
    };
    execute(context, &client, plan).await?;
    context.report_success("Run `basalt web` to log in to the web console")
}

fn has_settings(args: &Init) -> bool {
    let options = [&args.name, &args.address, &args.storage_driver, &args.storage_size, &args.storage_source];
    options.iter().any(|option| option.is_some()) || args.network_address.is_some()
}

fn read_file_or_stdin(path: &std::path::Path) -> Result<String> {
    if path == std::path::Path::new("-") {
        return edit::read_stdin();
    }
    edit::read_file(path)
}

/// The plan for joining with a token.
pub(crate) fn join_plan(token: &str, address: Option<&str>) -> Result<Plan> {
    let token = JoinToken::decode(token)?;
    let address = address.map_or_else(|| address::local_address_towards(&token.addresses), address::with_default_port);
    Ok(Plan { membership: Membership::Join { token, address }, resources: Resources::default() })
}

async fn auto_plan(client: &Client, args: &Init) -> Result<Plan> {
    let name = args.name.clone().map_or_else(plan::host_name, Ok)?;
    let address = match &args.address {
        Some(address) => address::with_default_port(address),
        None => address::of_this_host(client).await?,
    };
    let driver = match &args.storage_driver {
        Some(driver) => driver.clone(),
        None => plan::best_driver(client).await?,
    };
    let mut pool = plan::default_pool(&driver);
    let keys = [
        ("size", &args.storage_size),
        ("source", &args.storage_source),
        (plan::CEPH_USER_KEY, &args.storage_ceph_user),
    ];
    pool.config.extend(keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value.clone()?))));
    let mut network = plan::default_network();
    if let Some(address) = &args.network_address {
        network.config.insert("ipv4.address".to_owned(), address.clone());
        network.config.insert("ipv4.nat".to_owned(), "true".to_owned());
    }
    let profile = plan::default_profile(&pool.name, Some(&network.name));
    let resources = Resources {
        pools: vec![pool],
        networks: vec![network.into()],
        profiles: vec![profile],
        ..Resources::default()
    };
    Ok(Plan { membership: Membership::Bootstrap { name, address }, resources })
}

/// Executes the steps of the plan that are not complete yet.
pub(crate) async fn execute(context: &Context, client: &Client, plan: Plan) -> Result<()> {
    let is_in_cluster = is_initialised(client).await?;
    match (&plan.membership, is_in_cluster) {
        (Membership::Join { .. }, true) => bail!("this host is already part of a cluster: see `basalt cluster list`"),
        (Membership::Join { token, address }, false) => {
            let operation = client.join(token, address).await?;
            let name = &token.server_name;
            context.wait_for(client, &operation, &format!("Joining as {name}")).await?;
            wait_for_cluster(context, client).await?;
            context.report_success(format!("Joined the cluster as {name}, API at https://{address}"))?;
        }
        (Membership::Bootstrap { name, address }, false) => {
            let operation = client.bootstrap(name, address).await?;
            context.wait_for(client, &operation, "Creating the cluster").await?;
            wait_for_cluster(context, client).await?;
            context.report_success(format!("Created a cluster with the member {name}, API at https://{address}"))?;
        }
        (Membership::Bootstrap { .. }, true) => {
            if !context.is_quiet() {
                output::eprint_line("This host is already part of a cluster; adding missing resources.");
            }
        }
    }
    create_resources(context, client, plan.resources).await
}

/// Whether this host is part of a cluster.
pub(crate) async fn is_initialised(client: &Client) -> Result<bool> {
    // The server's certificate is created with the cluster, so it is empty before. A client that the server does not
    // trust gets no `environment`, and then assumes that the host is in a cluster.
    let environment = client.server().await?.value.environment;
    Ok(environment.is_none_or(|environment| !environment.certificate.is_empty()))
}

/// Waits until the cluster responds.
async fn wait_for_cluster(context: &Context, client: &Client) -> Result<()> {
    let poll_until_ready = async {
        loop {
            match client.list::<Pool>().await {
                Err(error) if error.code() == Some(503) => tokio::time::sleep(Duration::from_millis(100)).await,
                result => return result.map(drop),
            }
        }
    };
    tokio::time::timeout(STARTUP_TIMEOUT, poll_until_ready)
        .await
        .context("the cluster was created but is not responding yet")??;
    // Until a new member has caught up with the Raft log, its responses warn that they may be stale. Discard those
    // warnings.
    context.clear_warnings();
    Ok(())
}

async fn create_resources(context: &Context, client: &Client, resources: Resources) -> Result<()> {
    if !resources.config.is_empty() {
        let server_with_etag = client.server().await?;
        let mut config = server_with_etag.value.config;
        config.extend(resources.config);
        let config = config.into_iter().map(|(key, value)| (key, value.into())).collect();
        client.replace_server(&server::Put { config }, server_with_etag.etag.as_deref()).await?;
    }
    for project in resources.projects {
        // Projects are updated with the same request type as networks.
        let update =
            network::Put { description: Some(project.description.clone()), config: Some(project.config.clone()) };
        create_or_update::<Project>(client, "project", &project.name.clone(), &project, Some(update)).await?;
    }
    for pool in resources.pools {
        let was_created = create_or_update::<Pool>(client, "storage pool", &pool.name, &pool, None).await?;
        wait_until_created(&format!("storage pool {}", pool.name), async || {
            let existing_pool = client.object::<Pool>(&pool.name).await?.value;
            let failure_reason = if existing_pool.status == "Errored" {
                pool_failure_reason(client, &pool.name).await
            } else {
                String::new()
            };
            Ok((existing_pool.status, failure_reason))
        })
        .await?;
        if was_created {
            context.report_success(format!("Created storage pool {} ({})", pool.name, pool.driver))?;
        } else {
            let existing_driver = client.object::<Pool>(&pool.name).await?.value.driver;
            let has_other_driver = !pool.driver.is_empty() && pool.driver != existing_driver;
            warn_about_kept_values(
                context,
                &format!("storage pool {}", pool.name),
                has_other_driver.then_some("driver"),
            );
        }
    }
    for ProjectNetwork { project, network } in resources.networks {
        let client = &project.map_or_else(|| client.clone(), |project| client.in_project(Some(&project)));
        let was_created = create_or_update::<Network>(client, "network", &network.name, &network, None).await?;
        wait_until_created(&format!("network {}", network.name), async || {
            Ok((client.object::<Network>(&network.name).await?.value.status, String::new()))
        })
        .await?;
        if was_created {
            context.report_success(format!("Created network {}", network.name))?;
        } else {
            let existing_config = client.object::<Network>(&network.name).await?.value.config;
            // `auto` does not count as a difference: the cluster replaces it with the value that it chooses.
            let differing_keys = differences(&network.config, &existing_config)
                .filter(|(_, value)| !matches!(value.as_str(), "" | "auto"));
            warn_about_kept_values(context, &format!("network {}", network.name), differing_keys.map(|(key, _)| key));
        }
    }
    // Volumes come before the profiles, which may attach them.
    for volume in resources.volumes {
        ensure_volume(context, client, volume).await?;
    }
    for profile in resources.profiles {
        ensure_profile(context, &in_project(client, &profile.project), profile).await?;
    }
    for group in resources.member_groups {
        match client.member_group(&group.name).await {
            Err(error) if error.is_not_found() => client.create_member_group(&group).await,
            lookup_result => lookup_result.map(drop),
        }
        .with_context(|| format!("cluster group {}", group.name))?;
    }
    for certificate in resources.certificates {
        match client.add_certificate(&certificate).await {
            // The certificate is already trusted.
            Err(error) if error.code() == Some(409) => {}
            add_result => add_result.with_context(|| format!("certificate {}", certificate.name))?,
        }
    }
    Ok(())
}

/// Returns a client for `project`, or for the current project if the name is empty.
fn in_project(client: &Client, project: &str) -> Client {
    if project.is_empty() { client.clone() } else { client.in_project(Some(project)) }
}

/// Creates a storage volume, unless it exists.
async fn ensure_volume(context: &Context, client: &Client, desired_volume: Volume) -> Result<()> {
    let Volume { pool, project, name, kind, content_type, description, config, source, .. } = desired_volume;
    let client = in_project(client, &project);
    let label = format!("storage volume {pool}/{name}");
    match client.get::<volume::Volume>(Path::volumes(&pool).segment(&name)).await {
        Ok(existing_volume) => {
            warn_about_kept_values(context, &label, differences(&config, &existing_volume.config).map(|(key, _)| key));
            Ok(())
        }
        Err(error) if error.is_not_found() => {
            let request = volume::Post { name, kind, content_type, description, config, source };
            client.create_volume(&pool, &request).await.with_context(|| label.clone())?;
            context.report_success(format!("Created {label}"))
        }
        Err(error) => Err(error).context(label),
    }
}

/// Returns the entries of `desired_map` that are different or missing in `current_map`.
fn differences<'a, V: PartialEq>(
    desired_map: &'a BTreeMap<String, V>,
    current_map: &BTreeMap<String, V>,
) -> impl Iterator<Item = (&'a str, &'a V)> {
    let differs = move |(name, value): &(&String, &V)| current_map.get(*name) != Some(*value);
    desired_map.iter().filter(differs).map(|(name, value)| (name.as_str(), value))
}

/// Warns that an object already exists, so that the requested values of the keys or devices in `names` are not applied.
fn warn_about_kept_values<'a>(context: &Context, label: &str, names: impl IntoIterator<Item = &'a str>) {
    let names: Vec<&str> = names.into_iter().collect();
    if !names.is_empty() {
        context.queue_warning(&format!("{label} already exists and keeps its own {}", names.join(", ")));
    }
}

/// Returns the reason why a pool is not available on this member.
async fn pool_failure_reason(client: &Client, pool: &str) -> String {
    let path = Path::of_collection("storage-pools").segment(pool).segment("resources");
    match client.get::<pool::Resources>(path).await {
        Err(error) => error.to_string(),
        Ok(_) => "it is not available on another member: see `basalt warning list`".to_owned(),
    }
}

/// Waits until all members have created an object. `read_status` returns its status, and the reason for a failure.
async fn wait_until_created(label: &str, read_status: impl AsyncFn() -> Result<(String, String)>) -> Result<()> {
    let poll_while_pending = async {
        loop {
            match read_status().await? {
                (status, _) if status == "Pending" => tokio::time::sleep(Duration::from_millis(100)).await,
                (status, reason) if status == "Errored" => bail!("{label} is not available: {reason}"),
                _ => return Ok(()),
            }
        }
    };
    let timeout_message = || {
        format!(
            "{label} is not ready after {} s: check `basalt storage list` and `basalt network list`",
            CREATE_TIMEOUT.as_secs()
        )
    };
    tokio::time::timeout(CREATE_TIMEOUT, poll_while_pending).await.with_context(timeout_message)?
}

/// Creates an object, or updates an existing one with `update`. Returns whether it was created.
async fn create_or_update<T: Object>(
    client: &Client,
    label: &str,
    name: &str,
    create_request: &T::Create,
    update: Option<T::Replace>,
) -> Result<bool> {
    let error_context = || format!("{label} {name}");
    match client.object::<T>(name).await {
        Ok(existing_object) => {
            if let Some(update) = update {
                client
                    .replace_object::<T>(name, &update, existing_object.etag.as_deref())
                    .await
                    .with_context(error_context)?;
            }
            Ok(false)
        }
        Err(error) if error.is_not_found() => {
            client.create::<T>(create_request).await.with_context(error_context)?;
            Ok(true)
        }
        Err(error) => Err(error).with_context(error_context),
    }
}

/// Creates a profile, or adds missing keys and devices to an existing one, such as the built-in default profile.
async fn ensure_profile(context: &Context, client: &Client, desired_profile: Profile) -> Result<()> {
    let error_context = || format!("profile {}", desired_profile.name);
    let mut existing_profile = match client.object::<Profile>(&desired_profile.name).await {
        Ok(existing_profile) => existing_profile,
        Err(error) if error.is_not_found() => {
            return client.create::<Profile>(&desired_profile).await.with_context(error_context);
        }
        Err(error) => return Err(error).with_context(error_context),
    };
    let mut devices = desired_profile.devices.clone();
    devices.append(&mut existing_profile.value.devices);
    let mut config = desired_profile.config.clone();
    config.append(&mut existing_profile.value.config);
    let kept_keys = differences(&desired_profile.config, &config);
    let kept_devices = differences(&desired_profile.devices, &devices);
    warn_about_kept_values(
        context,
        &error_context(),
        kept_keys.map(|(key, _)| key).chain(kept_devices.map(|(name, _)| name)),
    );
    let put = profile::Put {
        description: Some(existing_profile.value.description),
        config: Some(config),
        devices: Some(devices),
    };
    client
        .replace_object::<Profile>(&desired_profile.name, &put, existing_profile.etag.as_deref())
        .await
        .with_context(error_context)
}
