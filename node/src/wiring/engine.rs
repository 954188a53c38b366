//! Builds the drivers that run guests on this host, and probes the host's capabilities.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use basalt_agent::HostBoot;
use basalt_driver::fake::{FakeDriver, FakeHost};
use basalt_driver::host::boot_id;
use basalt_driver::{Drivers, InstanceDriver, Probe};
use basalt_lxc::{LxcDriver, LxcOptions};
use basalt_microvm::MicroDriver;
use basalt_migration::lease::guard;
use basalt_model::instance;
use basalt_ovn::session::Remote;
use basalt_ovn::vswitch::Switch;
use basalt_pools::Pools;
use basalt_port::HostFacts;
use basalt_qemu::QemuDriver;
use basalt_runtime::host_info::HostInfo;
use basalt_runtime::{CommandRunner, HostRunner, Supervisor, fs};
use basalt_storage::StorageHost;
use basalt_vm::Options;
use futures_util::future::join_all;

use crate::announce::{HostCapabilities, soft_limits};
use crate::config::{Config, Engine, Raw};

/// The drivers of this host, with what other components need to know about them.
pub(super) struct Engines {
    pub(super) drivers: Drivers,
    /// The QEMU driver, which the pools also need: QEMU itself opens qcow2 layers and remote disks.
    pub(super) qemu: Option<Arc<QemuDriver>>,
    /// Whether guests use network interfaces of this host.
    pub(super) uses_host_network: bool,
    /// The id of the host's current boot, and the file in which the agent records it.
    pub(super) boot: HostBoot,
}

/// Builds the drivers of the configured engine. `Engine::Lxc` stands for all real engines: LXC, QEMU and `basalt-vmm`.
/// `Engine::Fake` only simulates guests, for tests.
pub(super) fn build(
    config: &Config,
    runner: Arc<dyn CommandRunner>,
    supervisor: &Supervisor,
) -> anyhow::Result<Engines> {
    let mut qemu_driver = None;
    let (drivers, host_boot_id) = match config.engine {
        Engine::Lxc => {
            let state_dir = config.state_dir.clone();
            let cgroup_prefix = config.cgroup_prefix.clone();
            let options = Options { state_dir, cgroup_prefix, runner, supervisor: supervisor.clone() };
            let Options { state_dir, cgroup_prefix, runner, supervisor } = options.clone();
            let lxc = LxcDriver::new(LxcOptions { state_dir, cgroup_prefix, runner, supervisor });
            let lxc: Arc<dyn InstanceDriver> = Arc::new(lxc.context("containers cannot be run on this host")?);
            let qemu =
                Arc::new(QemuDriver::new(options.clone()).context("virtual machines cannot be run on this host")?);
            let microvm = Arc::new(MicroDriver::new(options).context("microVMs cannot be run on this host")?);
            qemu_driver = Some(Arc::clone(&qemu));
            (Drivers::new([lxc, qemu, microvm]), boot_id()?)
        }
        Engine::Fake => {
            let host = FakeHost::in_directory(config.state_dir.join("fake")).context("the fake engine's directory")?;
            let host_boot_id = host.boot_number()?.to_string();
            let fake: Arc<dyn InstanceDriver> = Arc::new(FakeDriver::new(host));
            (Drivers::new([fake]), host_boot_id)
        }
    };
    let boot = HostBoot { id: host_boot_id, record_path: config.state_dir.join("boot.json") };
    Ok(Engines { drivers, qemu: qemu_driver, uses_host_network: config.engine == Engine::Lxc, boot })
}

impl Engines {
    /// Creates the pools of this host, and connects them with the QEMU driver.
    pub(super) fn create_pools(&self, host: StorageHost) -> Arc<Pools> {
        let layer_switcher = self.qemu.clone().map(|qemu| qemu as Arc<dyn basalt_layers::LayerSwitcher>);
        let pools = Arc::new(Pools::new(StorageHost { layer_switcher, ..host }));
        if let Some(qemu) = &self.qemu {
            qemu.set_disk_clients(pools.disk_clients());
        }
        pools
    }
}

/// Returns the settings with which the lease guard finds the guests of this node: see [`guard_drivers`].
pub(super) fn guard_settings(config: &Config) -> guard::Settings {
    let engine = match config.engine {
        Engine::Lxc => "lxc",
        Engine::Fake => "fake",
    };
    let state_dir = config.state_dir.clone();
    let cgroup_prefix = config.cgroup_prefix.clone();
    guard::Settings { state_dir, cgroup_prefix, engine: engine.to_owned() }
}

/// Builds the drivers for the lease guard.
pub(super) fn guard_drivers(settings: &guard::Settings, supervisor: &Supervisor) -> anyhow::Result<Drivers> {
    // `Raw` is the unvalidated content of a configuration file. The conversion fills in the defaults.
    let config = Config::try_from(Raw {
        state_dir: Some(settings.state_dir.clone()),
        cgroup_prefix: Some(settings.cgroup_prefix.clone()),
        engine: Some(settings.engine.clone()),
        ..Raw::default()
    })?;
    Ok(build(&config, Arc::new(HostRunner), supervisor)?.drivers)
}

/// Connects to Open vSwitch; `None` if this host has none and the configuration does not ask for it.
pub(super) fn connect_switch(config: &Config, uses_host_network: bool) -> anyhow::Result<Option<Switch>> {
    let ovn = &config.ovn;
    if !uses_host_network || !(ovn.is_configured || fs::exists(&ovn.switch_socket)) {
        return Ok(None);
    }
    Switch::connect(Remote::Unix(ovn.switch_socket.clone())).map(Some).context("the host's switch")
}

/// Probes this host's capabilities. Returns them in two forms: for the announcement to the cluster, and for `GET /1.0`.
pub(super) async fn probe_capabilities(
    config: &Config,
    engines: &Engines,
    runner: &Arc<dyn CommandRunner>,
) -> (HostCapabilities, HostFacts) {
    // Run the probes concurrently: each one starts programs, and the API is served only after all have finished.
    let probes = join_all(engines.drivers.all().map(|driver| async move { (driver.engine(), driver.probe().await) }));
    let (storage_drivers, probes) = tokio::join!(probe_storage_drivers(runner, config.engine), probes);
    let mut probes = BTreeMap::from_iter(probes);
    for missing_facility in probes.values().flat_map(|probe| &probe.missing_facilities) {
        tracing::warn!("{missing_facility}");
    }
    let lacks_kvm = |probe: &Probe| probe.version.is_some() && probe.features.get("kvm") == Some(&false);
    let emulates_vms = probes.get(&instance::Engine::Qemu).is_some_and(lacks_kvm);
    if emulates_vms {
        // QEMU's probe has found that /dev/kvm is missing or cannot run ordinary guests, so microVMs cannot run either.
        probes.remove(&instance::Engine::Vmm);
    }
    // LXC and QEMU are announced under the kind of instance that they run, and `basalt-vmm` under its engine name.
    let announced_name = |engine: instance::Engine| match engine {
        instance::Engine::Lxc | instance::Engine::Qemu => engine.kind().as_str(),
        instance::Engine::Vmm => engine.as_str(),
    };
    let available_engines = probes.iter().filter_map(|(engine, probe)| Some((*engine, probe.version.clone()?)));
    let engine_versions =
        available_engines.map(|(engine, version)| (announced_name(engine).to_owned(), version)).collect();
    let discards_soft_limits = config.engine == Engine::Lxc && soft_limits::are_ignored_by_kernel();
    let vm_driver = engines.drivers.all().find(|driver| driver.engine() == instance::Engine::Qemu).cloned();
    let capabilities = HostCapabilities {
        host_info: HostInfo::read(),
        engine_versions,
        storage_drivers,
        emulates_vms,
        vm_driver,
        discards_soft_limits,
    };
    let facts = host_facts(&capabilities, probes);
    (capabilities, facts)
}

fn host_facts(capabilities: &HostCapabilities, probes: BTreeMap<instance::Engine, Probe>) -> HostFacts {
    let host_info = &capabilities.host_info;
    let mut facts = HostFacts {
        kernel: host_info.kernel.clone(),
        kernel_version: host_info.kernel_version.clone(),
        kernel_architecture: host_info.architecture.clone(),
        os_name: host_info.os_name.clone(),
        os_version: host_info.os_version.clone(),
        hostname: host_info.hostname.clone(),
        storage_driver_versions: capabilities.storage_drivers.clone(),
        cpu_count: host_info.cpus,
        memory_total: host_info.memory,
        ..HostFacts::default()
    };
    for (engine, probe) in probes {
        facts.engine_versions.extend(probe.version.map(|version| (engine.as_str().to_owned(), version)));
        facts.features.extend(probe.features);
        facts.missing_facilities.extend(probe.missing_facilities);
    }
    facts
}

/// Returns the storage drivers that work here, with their versions. With the fake engine, missing drivers are not
/// logged.
async fn probe_storage_drivers(runner: &Arc<dyn CommandRunner>, engine: Engine) -> BTreeMap<String, String> {
    let mut versions = BTreeMap::new();
    let (local_results, shared_results) =
        tokio::join!(basalt_storage::probe(&**runner), basalt_shared::probe(&**runner));
    for (kind, probe_result) in local_results.into_iter().chain(shared_results) {
        match probe_result {
            Ok(version) => {
                versions.insert(kind.as_str().to_owned(), version);
            }
            Err(why) if engine == Engine::Lxc => tracing::info!(driver = kind.as_str(), why, "not available here"),
            Err(_) => {}
        }
    }
    versions
}
