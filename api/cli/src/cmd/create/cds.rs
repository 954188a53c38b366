//! Finds and uploads the ISO volumes for the CD drives of a new VM. They must all be on one member that can host the
//! VM.

use std::path::Path as FilePath;

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Path};
use basalt_types::Map;
use basalt_types::cluster::Group;
use basalt_types::pool::Pool;

use crate::context::Context;
use crate::progress;

/// The volume with the virtio drivers for Windows.
const DRIVERS_VOLUME: &str = "virtio-win";
/// The location that the API reports for volumes when there is a single member.
const NO_LOCATION: &str = "none";

/// An ISO volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IsoVolume {
    pub(super) pool: String,
    pub(super) name: String,
    /// `None` if the cluster has only one member.
    pub(super) member: Option<String>,
}

impl IsoVolume {
    /// Returns the configuration of a disk device that attaches this volume.
    pub(super) fn disk_device(&self) -> Map {
        let keys = [("type", "disk"), ("pool", self.pool.as_str()), ("source", self.name.as_str())];
        keys.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

/// The ISO volumes of the project, and the members on which the new VM can be placed.
#[derive(Debug)]
pub(super) struct IsoVolumes {
    /// Volumes in the VM's pool come first.
    volumes: Vec<IsoVolume>,
    /// `None` allows any member.
    allowed_members: Option<Vec<String>>,
}

impl IsoVolumes {
    /// `pool` is the pool of the VM's root disk, and `target` the value of `--target`: a member or @GROUP.
    pub(super) async fn read(client: &Client, pool: &str, target: Option<&str>) -> Result<Self> {
        let mut volumes = Vec::new();
        let all_projects = false;
        for Pool { name: pool, .. } in client.list::<Pool>().await? {
            let isos =
                client.volumes(&pool, all_projects).await?.into_iter().filter(|volume| volume.content_type == "iso");
            volumes.extend(isos.map(|volume| {
                let member = Some(volume.location).filter(|member| !member.is_empty() && member != NO_LOCATION);
                IsoVolume { pool: pool.clone(), name: volume.name, member }
            }));
        }
        volumes.sort_by_key(|cd| cd.pool != pool);
        let members = match target.and_then(|target| target.strip_prefix('@')) {
            Some(group) => Some(
                client.get::<Group>(Path::of_collection("cluster").segment("groups").segment(group)).await?.members,
            ),
            None => target.map(|member| vec![member.to_owned()]),
        };
        Ok(IsoVolumes { volumes, allowed_members: members })
    }

    /// Whether the volume is on a member that can host the VM.
    fn is_usable(&self, cd: &IsoVolume) -> bool {
        self.allowed_members.as_ref().zip(cd.member.as_ref()).is_none_or(|(members, member)| members.contains(member))
    }

    fn usable_with_name<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a IsoVolume> {
        self.volumes.iter().filter(move |cd| cd.name == name && self.is_usable(cd))
    }

    /// Returns the Windows driver volume. If there is an `installer` CD, the volume must be on the same member.
    pub(super) fn find_windows_drivers(&self, installer: Option<&IsoVolume>) -> Option<&IsoVolume> {
        let is_on_same_member = |cd: &&IsoVolume| {
            installer
                .and_then(|installer| installer.member.as_ref())
                .is_none_or(|member| cd.member.as_ref() == Some(member))
        };
        self.usable_with_name(DRIVERS_VOLUME).find(is_on_same_member)
    }

    /// Explains how to add the drivers to a VM in this pool, for when [`Self::find_windows_drivers`] finds none.
    pub(super) fn missing_drivers_advice(&self, pool: &str, installer: Option<&IsoVolume>) -> String {
        let member = installer
            .and_then(|installer| installer.member.as_ref())
            .or_else(|| self.allowed_members.as_ref()?.first());
        let target = member.map(|member| format!(" --target {member}")).unwrap_or_default();
        format!(
            "Windows is faster with the virtio drivers, but the VM's member has no ISO volume {DRIVERS_VOLUME}. Import \
             it with `basalt storage volume import {pool} {DRIVERS_VOLUME}.iso{target}`, then attach it with `basalt \
             config device add NAME drivers disk pool={pool} source={DRIVERS_VOLUME} io.bus=usb`"
        )
    }

    /// Finds a volume by name. With `wants_drivers`, prefers a member that also has the driver volume.
    pub(super) fn find(&self, name: &str, wants_drivers: bool) -> Result<IsoVolume> {
        let lacks_drivers = |cd: &&IsoVolume| wants_drivers && self.find_windows_drivers(Some(cd)).is_none();
        if let Some(volume) = self.usable_with_name(name).min_by_key(lacks_drivers) {
            return Ok(volume.clone());
        }
        match self.volumes.iter().find(|cd| cd.name == name).and_then(|cd| cd.member.as_ref()) {
            Some(member) => bail!("the ISO volume {name} is on member {member}: select that member with --target"),
            None => {
                let file = std::path::absolute(name).unwrap_or_else(|_| name.into());
                bail!(
                    "there is neither a file {} on this computer nor an ISO volume {name}: see `basalt storage volume list \
                     POOL`",
                    file.display()
                )
            }
        }
    }

    /// Chooses the name and member of the volume for a file. With `wants_drivers`, prefers the member that has the
    /// driver volume. If no member is chosen, the member that handles the request gets the volume.
    fn plan_volume(&self, file: &FilePath, pool: &str, wants_drivers: bool) -> Result<IsoVolume> {
        let name = file.file_stem().and_then(|name| name.to_str());
        let name = name.context("cannot derive a volume name from the file name")?;
        // An existing volume of this name may have other content, so it is not reused.
        if self.usable_with_name(name).next().is_some() {
            bail!("ISO volume {name} already exists: use it with --iso {name}, or delete it first");
        }
        let drivers = if wants_drivers { self.find_windows_drivers(None) } else { None };
        let drivers_member = drivers.and_then(|drivers| drivers.member.as_ref());
        let member = drivers_member.or_else(|| self.allowed_members.as_ref()?.first()).cloned();
        Ok(IsoVolume { pool: pool.to_owned(), name: name.to_owned(), member })
    }

    /// Uploads a file as a new ISO volume.
    pub(super) async fn upload(
        &self,
        context: &Context,
        file: &FilePath,
        pool: &str,
        wants_drivers: bool,
    ) -> Result<IsoVolume> {
        let cd = self.plan_volume(file, pool, wants_drivers)?;
        let client = context.client()?.with_target(cd.member.as_deref());
        let (bar, on_progress) = progress::transfer_bar("Sending");
        let upload_result = Box::pin(client.upload_iso(pool, &cd.name, file, on_progress)).await;
        bar.finish_and_clear();
        context.wait_for(&client, &upload_result?, &format!("Creating {}", cd.name)).await?;
        context.report_success(format!("Created storage volume {}", cd.name))?;
        Ok(cd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cd(name: &str, member: &str) -> IsoVolume {
        IsoVolume { pool: "default".to_owned(), name: name.to_owned(), member: Some(member.to_owned()) }
    }

    fn isos(members: &[&str]) -> IsoVolumes {
        let all = vec![cd("win", "n1"), cd("win", "n2"), cd(DRIVERS_VOLUME, "n2"), cd("old", "n3")];
        let members = (!members.is_empty()).then(|| members.iter().map(|member| (*member).to_owned()).collect());
        IsoVolumes { volumes: all, allowed_members: members }
    }

    #[test]
    fn all_cds_are_on_one_member() {
        assert_eq!(isos(&[]).find("win", false).unwrap(), cd("win", "n1"));
        assert_eq!(isos(&[]).find("win", true).unwrap(), cd("win", "n2"));
        assert_eq!(isos(&["n1"]).find("win", true).unwrap(), cd("win", "n1"));
        assert_eq!(isos(&["n1"]).find_windows_drivers(None), None);
        assert_eq!(isos(&[]).find_windows_drivers(Some(&cd("old", "n3"))), None);
        assert!(
            isos(&[])
                .missing_drivers_advice("fast", Some(&cd("old", "n3")))
                .contains("import fast virtio-win.iso --target n3`")
        );
        assert!(isos(&["n1", "n2"]).find("old", false).unwrap_err().to_string().contains("on member n3"));
        let file = std::env::current_dir().unwrap().join("new.iso");
        let missing = isos(&[]).find("new.iso", false).unwrap_err().to_string();
        assert!(missing.contains(&format!("neither a file {} on", file.display())), "{missing}");
    }

    #[test]
    fn a_file_goes_where_the_vm_will_be() {
        let place = |members, file: &str, windows| isos(members).plan_volume(FilePath::new(file), "default", windows);
        assert_eq!(place(&[], "/tmp/new.iso", true).unwrap(), cd("new", "n2"));
        assert_eq!(place(&[], "new.iso", false).unwrap().member, None);
        assert_eq!(place(&["n3"], "win.iso", true).unwrap(), cd("win", "n3"));
        assert!(place(&[], "win.iso", true).unwrap_err().to_string().contains("--iso win,"));
    }
}
