//! Checks that the host paths and interfaces behind devices exist. An instance needs them to start, but keeps
//! running if they disappear.

use basalt_driver::GuestSpec;
use basalt_driver::host::interface_exists;
use basalt_model::StateView;
use basalt_model::device::{Ipvlan, Nic, Parent};
use basalt_model::instance::Instance;
use basalt_runtime::fs;
use basalt_step::StepError;

use crate::Context;

/// Checks that a running instance, whose specification is `guest`, could start again with its devices.
pub(crate) fn check(view: &StateView, instance: &Instance, guest: &GuestSpec) -> Result<(), StepError> {
    for disk in &guest.disks {
        if let Err(error) = fs::metadata(&disk.source) {
            let device = &disk.device;
            let source = disk.source.display();
            return Err(StepError::Host(format!("device {device}: source: {source}: {error}")));
        }
    }
    // A physical interface is inside the running instance, and returns to the host when the instance stops.
    check_parent_interfaces(view, instance, guest, |parent| !matches!(parent, Parent::Physical(_)))
}

/// Checks that the parent interfaces of a stopped instance exist. LXC only says `Invalid argument` if one is missing,
/// and an engine that looks up a missing bridge makes the kernel load the module of that name.
pub(crate) fn check_interfaces(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    guest: &GuestSpec,
) -> Result<(), StepError> {
    check_parent_interfaces(view, instance, guest, |parent| {
        ctx.manages_host_network || !matches!(parent, Parent::Bridge(_))
    })
}

fn check_parent_interfaces(
    view: &StateView,
    instance: &Instance,
    guest: &GuestSpec,
    must_exist: impl Fn(&Parent) -> bool,
) -> Result<(), StepError> {
    for (name, device) in view.parsed_devices(&instance.project, &instance.spec) {
        // The guest may lack a device from a profile, if the device is meant only for containers or only for VMs.
        let is_used = guest.nics.iter().any(|nic| nic.device == name);
        // Managed networks are not checked, because the agent creates their bridges. It does not matter whether the
        // device names such a network with `network` or with `parent`.
        let is_managed = |nic: &Nic| view.network_of_nic(&instance.project, nic).is_some();
        let nic = device.nic().filter(|nic| is_used && !is_managed(nic));
        let link = nic.filter(|nic| must_exist(&nic.parent)).and_then(required_parent);
        if let Some((link_kind, link)) = link.filter(|(_, link)| !interface_exists(link)) {
            let owner = instance.placement.owner().and_then(|(owner, _)| view.members.get(&owner));
            let member = owner.map_or_else(|| "this member".to_owned(), |owner| format!("member {}", owner.name));
            return Err(StepError::Host(format!("device {name}: {member} has no {link_kind} {link}")));
        }
    }
    Ok(())
}

/// Returns the kind and name of the host interface that must exist before the instance starts.
fn required_parent(nic: &Nic) -> Option<(&'static str, &str)> {
    match &nic.parent {
        Parent::Bridge(bridge) => Some(("bridge", bridge.as_str())),
        // A VLAN interface is created on demand, so only its parent must exist.
        Parent::Ipvlan(Ipvlan { host_interface: link, .. }) | Parent::Macvlan(link) => {
            Some(("interface", nic.host_vlan_interface().map_or(link.as_str(), |(_, parent, _)| parent)))
        }
        Parent::Physical(interface) => Some(("interface", interface.as_str())),
        Parent::Routed(routed) => Some(("interface", routed.parent.as_ref()?)),
        Parent::Network(_) | Parent::PointToPoint => None,
    }
}
