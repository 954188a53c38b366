//! The AppArmor profile of a container.
//!
//! LXC can generate a profile for each container, which it compiles at every start. Ordinary containers instead share
//! one profile, which the agent loads. The shared profile allows nothing that a generated profile would deny them. In
//! particular, sharing one AppArmor label costs no isolation, because generated profiles do not use their labels to
//! separate unprivileged containers either.

use std::path::PathBuf;

use basalt_driver::{Container, Error};
use basalt_runtime::{CommandRunner, Invocation, fs};
use tokio::sync::Mutex;

use crate::seccomp;

/// The name and the text of the shared profile.
const SHARED_PROFILE_NAME: &str = "lxc-basalt-unprivileged";
const SHARED_PROFILE_TEXT: &str = include_str!("apparmor/shared.profile");
/// LXC's abstraction file, which the shared profile includes.
const BASE_ABSTRACTION_PATH: &str = "/etc/apparmor.d/abstractions/lxc/container-base";
/// Where the kernel lists the loaded profiles.
const LOADED_PROFILES_PATH: &str = "/sys/kernel/security/apparmor/profiles";
/// Denies vsock sockets. The container's seccomp filter denies them too, but 32-bit programs and io_uring bypass it.
const DENY_VSOCK_RULE: &str = "deny network vsock,";

/// Which profiles a host can load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Support {
    None,
    /// Only the profiles that LXC generates.
    GeneratedProfilesOnly,
    /// The generated profiles and the shared profile.
    WithSharedProfile,
}

impl Support {
    /// Returns which profiles this host can load, given that it has AppArmor and `apparmor_parser`.
    pub(crate) fn detect_given_parser() -> Self {
        if fs::exists(BASE_ABSTRACTION_PATH) { Support::WithSharedProfile } else { Support::GeneratedProfilesOnly }
    }

    /// Whether a container gets the shared profile. Privileged containers need their own label, nesting needs rules
    /// that depend on the version of LXC, and the keys `raw.lxc` and `raw.apparmor` may add rules. The shared profile
    /// denies vsock, so it also does not suit a container whose seccomp settings allow vsock.
    pub(crate) fn uses_shared_profile(self, container: &Container) -> bool {
        self == Support::WithSharedProfile
            && !container.privileged
            && !container.nesting
            && container.raw_lxc.is_none()
            && container.low_level.raw_apparmor.is_none()
            && seccomp::denies_vsock(&container.low_level)
    }

    /// Returns the AppArmor keys and values for a container's LXC configuration.
    pub(crate) fn settings(self, container: &Container) -> Vec<(&'static str, &str)> {
        if self == Support::None {
            return Vec::new();
        }
        if self.uses_shared_profile(container) {
            return vec![("lxc.apparmor.profile", SHARED_PROFILE_NAME)];
        }
        let mut settings = vec![("lxc.apparmor.profile", "generated")];
        if container.nesting || !container.privileged {
            settings.push(("lxc.apparmor.allow_nesting", "1"));
        }
        let raw_rules = container.low_level.raw_apparmor.iter().flat_map(|rules| rules.lines()).map(str::trim);
        let rules = seccomp::denies_vsock(&container.low_level).then_some(DENY_VSOCK_RULE).into_iter().chain(raw_rules);
        settings.extend(rules.filter(|rule| !rule.is_empty()).map(|rule| ("lxc.apparmor.raw", rule)));
        settings
    }
}

/// Loads the shared profile.
#[derive(Debug)]
pub(crate) struct Loader {
    /// The kernel's list of profiles.
    loaded_profiles_path: PathBuf,
    /// Whether this process has loaded the profile. An earlier process may have loaded other rules under the same name.
    is_current: Mutex<bool>,
}

impl Loader {
    pub(crate) fn new() -> Self {
        Loader { loaded_profiles_path: LOADED_PROFILES_PATH.into(), is_current: Mutex::new(false) }
    }

    /// Makes sure that the kernel enforces the profile, which an administrator may have unloaded.
    pub(crate) async fn ensure_loaded(&self, runner: &dyn CommandRunner) -> Result<(), Error> {
        let mut is_current = self.is_current.lock().await;
        let enforced_line = format!("{SHARED_PROFILE_NAME} (enforce)");
        if *is_current
            && fs::read_to_string(&self.loaded_profiles_path)
                .is_ok_and(|profiles| profiles.lines().any(|line| line == enforced_line))
        {
            return Ok(());
        }
        if let Err(error) = runner.run(load_profile_command()).await {
            let reason = error.stderr().lines().last().map_or_else(|| error.to_string(), str::to_owned);
            return Err(Error::Host(format!(
                "cannot load the AppArmor profile {SHARED_PROFILE_NAME}: {reason}; check that securityfs is mounted at \
                 /sys/kernel/security, and that the packages apparmor and liblxc-common are intact (dpkg --verify)"
            )));
        }
        *is_current = true;
        Ok(())
    }
}

fn load_profile_command() -> Invocation {
    Invocation::new("apparmor_parser").args(["--replace", "--skip-cache"]).stdin(SHARED_PROFILE_TEXT)
}

#[cfg(test)]
mod tests;
