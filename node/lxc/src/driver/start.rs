//! Prepares and starts containers. The order of writes lets a restarted agent recover from a crash at any point. A
//! monitor is the LXC process that supervises one container. The module `staged` manages the bind mounts that the host
//! prepares for a container's disks.

use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basalt_driver::host::interface_exists;
use basalt_driver::{Attachment, Container, Error, GuestSpec};
use basalt_model::{Generation, InstanceId, Timestamp};
use basalt_runtime::{ExecError, Invocation, block_in_place, fs, ignore_missing, spawn_blocking};

use super::cause::{ErrorExplanations, explain_start_failure};
use super::change::{ChangeOutcome, clear_pending_change};
use super::files::remove_lock;
use super::{GuestProcesses, LxcDriver, step_error};
use crate::config::{Config, GuestContext, Section, render};
use crate::init::Init;
use crate::mount_points::CreatedMountPoints;
use crate::process::{Process, REBOOT_SCRIPT, init_of};
use crate::record::{Directory, Stamp, Started, Starting};
use crate::watch::WatchTarget;
use crate::{device_file, modules, reboot, seccomp, staged};

/// Time limit for LXC to bring up a guest's init on a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a monitor may take to end after LXC reported a failed start.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(3);
/// How much of LXC's log is searched when a start fails, in bytes. The log begins with this start, and its first error
/// is the cause.
const LOG_HEAD_BYTES: usize = 16 * 1024;
/// Number of LXC's errors that are logged.
const MAX_LOGGED_ERRORS: usize = 8;
/// The `PATH` for LXC's programs. If they find `newuidmap`, they obey /etc/subuid, which is meant to limit what
/// ordinary users may map. Root needs no such helper, and it is never in these directories.
const LXC_PATH_VARIABLE: &str = "/usr/sbin:/sbin";

impl LxcDriver {
    /// Writes the runtime directory, after checking the epoch. A running guest first gets the changes that it can
    /// accept. The files match what is in effect, so they stay valid if the guest reboots.
    pub(super) async fn prepare_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let directory = self.directory(id);
        let old_stamp = self.read_stamp(id)?;
        if let Some(old_stamp) = old_stamp.as_ref().filter(|old_stamp| old_stamp.epoch > guest.epoch) {
            return Err(Error::EpochMismatch { id, found: old_stamp.epoch, given: guest.epoch });
        }
        let wait_for_transition = true;
        // `change_guest` returns `None` if the guest has ended or rebooted meanwhile; the change is then repeated.
        // `includes_start_settings` says whether `config` has the new values of the settings that take effect only at a
        // start, such as the seccomp profile.
        let ChangeOutcome { config, includes_start_settings, failure } = loop {
            let processes = match &old_stamp {
                Some(old_stamp) => self.discover(old_stamp, wait_for_transition).await?,
                None => GuestProcesses::default(),
            };
            let config = self.render_and_prepare_host(guest, &directory).await?;
            let Some(init) = processes.init else {
                break ChangeOutcome {
                    config: config.into_text_if_complete()?,
                    includes_start_settings: true,
                    failure: None,
                };
            };
            if let Some(outcome) = self.change_guest(guest, config, init).await? {
                break outcome;
            }
        };
        let stamp = build_stamp(guest, old_stamp.as_ref(), failure.is_some());
        let profile = seccomp::profile(&guest.container()?.low_level, self.host.has_apparmor());
        let profile = includes_start_settings.then_some(profile);
        let is_stamp_current = old_stamp.as_ref() == Some(&stamp);
        let write_files = move || -> std::io::Result<()> {
            match std::fs::DirBuilder::new().mode(0o711).create(directory.path()) {
                Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(error),
                Ok(()) | Err(_) => {}
            }
            write_config(&directory, &config, profile.as_deref())?;
            clear_pending_change(&directory)?;
            staged::remove_unused(directory.path(), &config)?;
            if is_stamp_current { Ok(()) } else { directory.write_stamp(&stamp) }
        };
        let write_result = match is_stamp_current {
            // Little or nothing is written, which is faster than handing the work to another thread.
            true => block_in_place(write_files),
            // Writing the stamp waits for an fsync.
            false => {
                let write_result = spawn_blocking("lxc prepare", write_files).await;
                write_result.unwrap_or_else(|panic| Err(std::io::Error::other(panic)))
            }
        };
        write_result.map_err(step_error(id, "prepare"))?;
        failure.map_or(Ok(()), Err)
    }

    /// Renders the config, validates `raw.lxc`, and loads the guest's kernel modules and AppArmor profile.
    async fn render_and_prepare_host(&self, guest: &GuestSpec, directory: &Directory) -> Result<Config, Error> {
        let mut config = self.render_config(guest, directory)?;
        let container = guest.container()?;
        let raw_lxc_result = match container.raw_lxc {
            Some(_) => self.check_config(guest.id, &config.text).await,
            None => Ok(()),
        };
        // Load these here and not only at the start, so that a failure is known before a restart stops the guest.
        let modules_result = modules::load(&*self.runner, &container.low_level.kernel_modules).await;
        let apparmor_result = self.load_apparmor_profile(container).await;
        let errors = [raw_lxc_result, modules_result, apparmor_result].into_iter().filter_map(Result::err);
        // `refused_sections` lists the omitted parts of the config. These settings take effect only at a start.
        config.refused_sections.extend(errors.map(|error| (Section::StartOnly, error)));
        Ok(config)
    }

    /// Loads the AppArmor profile that containers share, if this container uses it. LXC loads the other profiles. The
    /// profile must also be loaded when a running guest reboots itself.
    async fn load_apparmor_profile(&self, container: &Container) -> Result<(), Error> {
        if self.host.apparmor.uses_shared_profile(container) {
            self.apparmor.ensure_loaded(&*self.runner).await
        } else {
            Ok(())
        }
    }

    /// Makes LXC parse a config, to validate the lines of `raw.lxc`.
    async fn check_config(&self, id: InstanceId, config: &str) -> Result<(), Error> {
        // Use another container name. Under the guest's name, LXC would also read the current config, which may have an
        // error that the new config fixes.
        let name = format!("{id}.check");
        let file = self.lxc_path.join(format!("{id}.config"));
        let check_error = |error| step_error(id, "check the config")(error);
        let write_file = || {
            let mut config_file =
                std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&file)?;
            config_file.write_all(config.as_bytes())
        };
        block_in_place(write_file).map_err(check_error)?;
        let [path, rcfile] = [&self.lxc_path, &file].map(|path| path.to_string_lossy());
        let args = ["-P", &path, "-n", &name, "-s", "--rcfile", &rcfile, "-o", "/dev/stderr", "-l", "ERROR"];
        let parse_result = self.runner.run(Invocation::new(self.programs.lxc_info.to_string_lossy()).args(args)).await;
        ignore_missing(fs::remove_file(&file))
            .and_then(|()| remove_lock(&self.lxc_path, &name))
            .map_err(check_error)?;
        let Err(error) = parse_result else { return Ok(()) };
        match error.stderr().lines().find_map(|line| line.split_once(" at line ")) {
            Some((_, line)) => Err(Error::Unsupported(format!("raw.lxc: LXC rejects the line {line}"))),
            None => Err(check_error(std::io::Error::other(error))),
        }
    }

    fn render_config(&self, guest: &GuestSpec, directory: &Directory) -> Result<Config, Error> {
        let init = Init::detect_in_root(&guest.container()?.root.path);
        let bridges = guest.nics.iter().filter_map(|nic| match &nic.attachment {
            Attachment::Bridge(bridge) => Some(bridge),
            Attachment::BridgeWithVlans(..)
            | Attachment::KernelSwitch
            | Attachment::UserspaceSwitch(_)
            | Attachment::Unattached
            | Attachment::Ipvlan(..)
            | Attachment::Macvlan(_)
            | Attachment::Physical(_)
            | Attachment::Routed(_) => None,
        });
        let hidden_bridges = bridges.filter(|bridge| is_hidden_in_sysfs(bridge)).cloned().collect();
        render(
            guest,
            &GuestContext {
                runtime_directory: directory.path(),
                cgroup_prefix: &self.cgroup_prefix,
                init,
                hidden_bridges,
            },
            &self.host,
        )
    }

    /// Starts a prepared guest, unless it already runs under the same start number (`guest.start_number`). `discover`
    /// finds the guest's processes; with `wait_for_transition`, it first waits for a start, reboot or stop in progress.
    pub(super) async fn start_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let stamp = self.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        if stamp.epoch != guest.epoch {
            return Err(Error::EpochMismatch { id, found: stamp.epoch, given: guest.epoch });
        }
        let wait_for_transition = true;
        let processes = self.discover(&stamp, wait_for_transition).await?;
        if let (Some(last_start), true) = (&processes.last_start, processes.init.is_some()) {
            if last_start.start_number == guest.start_number {
                return Ok(());
            }
            let detail = format!("it is still running (start {})", last_start.start_number);
            return Err(Error::StepFailed { id, action: "start", detail, source: None });
        }
        self.clean_up(&stamp, &processes).await?;
        self.update_guest_api_socket(guest)?;
        let directory = self.directory(id);
        let starting = Starting { start_number: guest.start_number, boot_id: self.boot_id.clone() };
        let mount_failures = staged::mount_all(directory.path(), guest).await;
        let first_failure = device_file::create_all(directory.path(), guest).into_iter().chain(mount_failures).next();
        if let Some((_, error)) = first_failure {
            return Err(error);
        }
        // Render the config again: since `prepare_guest`, the root file system may have been mounted, or its init
        // program replaced.
        let config = self.render_config(guest, &directory)?.into_text_if_complete()?;
        self.load_apparmor_profile(guest.container()?).await?;
        self.check_ipvlan_modes(id, &config).await?;
        let listeners = self.open_proxy_listeners(id, &config)?;
        let profile = seccomp::profile(&guest.container()?.low_level, self.host.has_apparmor());
        let write_result =
            write_config(&directory, &config, Some(&profile)).and_then(|()| clear_pending_change(&directory));
        write_result.map_err(step_error(id, "write the config"))?;
        let files = guest.device_files.iter().map(|file| file.path.as_str());
        let mount_points = guest.disks.iter().filter_map(|disk| disk.path.as_deref()).chain(files);
        let record_result =
            CreatedMountPoints::in_directory(directory.path()).add_missing(&guest.container()?.root.path, mount_points);
        record_result.map_err(step_error(id, "write the record"))?;
        self.write_reboot_script(&directory, id).map_err(step_error(id, "write the reboot script"))?;
        directory.write_starting(processes.last_start.clone(), starting).map_err(step_error(id, "write the record"))?;
        let start_result = self.run_lxc_start(id, &directory).await;
        // LXC may have failed after the guest was up, or succeeded with a guest that has already ended.
        let monitor = read_pid(&directory.file("monitor.pid")).and_then(Process::find);
        if let (Err(_), Some(monitor)) = (&start_result, monitor) {
            // The monitor is about to end together with its init, unless only `lxc-start` itself failed.
            monitor.wait_for_exit_within(MONITOR_TIMEOUT).await.map_err(step_error(id, "wait for the monitor"))?;
        }
        let monitor = monitor.filter(|monitor| start_result.is_ok() || monitor.is_alive());
        let init = monitor.and_then(init_of);
        if let (Err(error), None) = (start_result, init) {
            self.undo_failed_start(&stamp, processes.last_start, monitor).await?;
            return Err(start_error(guest, &directory, error));
        }
        let start_record = Some(self.new_start_record(guest.start_number, monitor, init));
        let proxies_result = match init {
            Some(init) => self.start_proxies(id, init, listeners).await,
            None => Ok(()),
        };
        directory.write_last_start(start_record).map_err(step_error(id, "write the record"))?;
        if let Some(process) = monitor {
            self.watcher.watch(WatchTarget { id, process, init });
        }
        proxies_result
    }

    /// Writes the script that starts the guest again when it reboots from inside.
    pub(super) fn write_reboot_script(&self, directory: &Directory, id: InstanceId) -> std::io::Result<()> {
        let command = std::iter::once(self.programs.lxc_start.to_string_lossy().into_owned());
        let command: Vec<String> = command.chain(self.lxc_start_args(id, directory)).collect();
        directory.write_if_changed(REBOOT_SCRIPT, &reboot::script(&command, LXC_PATH_VARIABLE, &self.cgroup(id)))
    }

    fn lxc_start_args(&self, id: InstanceId, directory: &Directory) -> Vec<String> {
        let file_path = |name: &str| directory.file(name).to_string_lossy().into_owned();
        let path = self.lxc_path.to_string_lossy().into_owned();
        let config = file_path("config");
        let pid = file_path("monitor.pid");
        let log = file_path("lxc.log");
        let name = id.to_string();
        ["-P", &path, "-n", &name, "-f", &config, "-p", &pid, "-o", &log, "-l", "WARN", "-d"].map(str::to_owned).into()
    }

    async fn run_lxc_start(&self, id: InstanceId, directory: &Directory) -> Result<(), ExecError> {
        for name in ["monitor.pid", "lxc.log", "attach.log"] {
            // Left by an earlier start. If one cannot be removed, LXC will report why.
            let _ = ignore_missing(fs::remove_file(directory.file(name)));
        }
        let invocation = seccomp::lxc_command(directory, &self.programs.lxc_start)
            .args(self.lxc_start_args(id, directory))
            .env("PATH", LXC_PATH_VARIABLE)
            .time_limit(START_TIMEOUT);
        self.runner.run(invocation).await.map(drop)
    }

    /// Cleans up after a failed start, and records `previous_start` as the last start. The runtime directory stays.
    async fn undo_failed_start(
        &self,
        stamp: &Stamp,
        previous_start: Option<Started>,
        monitor: Option<Process>,
    ) -> Result<(), Error> {
        let processes = GuestProcesses { monitor, ..GuestProcesses::default() };
        self.clean_up(stamp, &processes).await?;
        self.directory(stamp.id).write_last_start(previous_start).map_err(step_error(stamp.id, "write the record"))
    }

    /// Why the latest start failed, according to LXC's log.
    pub(super) fn logged_failure(&self, id: InstanceId) -> Option<String> {
        explain_start_failure(&log_head(&self.directory(id)), &ErrorExplanations::default())
    }

    pub(super) fn new_start_record(&self, start: u64, monitor: Option<Process>, init: Option<Process>) -> Started {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_at = Timestamp(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX));
        Started { start_number: start, boot_id: self.boot_id.clone(), monitor, init, started_at }
    }
}

/// Returns an error with the cause for the user, and logs LXC's other errors.
fn start_error(guest: &GuestSpec, directory: &Directory, error: ExecError) -> Error {
    if let ExecError::NotFound { .. } = error {
        return Error::Host("lxc-start is not installed: apt-get install lxc".into());
    }
    let id = guest.id;
    let log = log_head(directory);
    let errors: Vec<&str> = log.lines().filter(|line| line.contains(" ERROR ")).take(MAX_LOGGED_ERRORS).collect();
    tracing::warn!(instance = %id, %error, errors = errors.join("\n"), "LXC did not start the guest");
    let explanations = guest
        .container()
        .map(|container| ErrorExplanations::for_guest(directory.path(), guest, container))
        .unwrap_or_default();
    let detail = explain_start_failure(&log, &explanations).unwrap_or_else(|| error.to_string());
    Error::StepFailed { id, action: "start", detail, source: Some(Box::new(error)) }
}

fn log_head(directory: &Directory) -> String {
    let log = fs::read(directory.file("lxc.log")).unwrap_or_default();
    String::from_utf8_lossy(&log[..log.len().min(LOG_HEAD_BYTES)]).into_owned()
}

/// Whether the interface exists but is missing in `/sys`, which then was mounted in another network namespace.
fn is_hidden_in_sysfs(bridge: &str) -> bool {
    interface_exists(bridge) && !fs::exists(Path::new("/sys/class/net").join(bridge))
}

/// Returns the stamp of a prepared guest. After a failure it has no generation, because the guest has neither the
/// complete old nor the complete new configuration.
fn build_stamp(guest: &GuestSpec, old_stamp: Option<&Stamp>, has_failed: bool) -> Stamp {
    let mut host_interface_names: Vec<String> = guest.nics.iter().map(|nic| nic.host_interface_name.clone()).collect();
    if has_failed {
        let old_names = old_stamp.into_iter().flat_map(|stamp| stamp.host_interface_names.clone());
        let kept_names: Vec<String> = old_names.filter(|name| !host_interface_names.contains(name)).collect();
        host_interface_names.extend(kept_names);
    }
    let generation = if has_failed { Generation::default() } else { guest.generation };
    Stamp { id: guest.id, epoch: guest.epoch, generation, host_interface_names }
}

/// Writes the config and the seccomp `profile`. Without a `profile`, the existing one stays.
fn write_config(directory: &Directory, config: &str, profile: Option<&str>) -> std::io::Result<()> {
    if let Some(profile) = profile {
        directory.write_if_changed("seccomp", profile)?;
    }
    directory.write_if_changed("config", config)
}

fn read_pid(path: &Path) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
