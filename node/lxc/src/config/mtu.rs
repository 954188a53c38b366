//! Builds and parses the LXC hook that sets the MTU of a container's interface on a bridge.
//!
//! Unless its MTU was set explicitly, a bridge takes the lowest MTU of its ports. LXC sets an interface's MTU on both
//! veth ends, so one guest's MTU would affect the host and all other guests on the bridge. Therefore LXC is configured
//! to give both ends the bridge's MTU, and a hook then sets the MTU of the guest's end.

const HOOK_PREFIX: &str = "/bin/sh -ec 'set -- ";
const HOOK_SUFFIX: &str = "' #";

/// Returns the hook for the guest's interface `name`, whose host end is the bridge port `port`.
pub(crate) fn hook_command(port: &str, name: &str, mtu: u32) -> String {
    // The script first raises the MTU of the host end if it is lower than `mtu`, because the host end would otherwise
    // drop the guest's packets. `$5` is the current MTU, the fifth word that `ip -o link show` prints. The final `#`
    // turns the arguments that LXC appends into a shell comment.
    format!(
        "{HOOK_PREFIX}$(/sbin/ip -o link show dev {port}); [ \"$5\" -ge {mtu} ] || /sbin/ip link set dev {port} mtu {mtu}; \
         /usr/bin/nsenter -t $LXC_PID -n /sbin/ip link set dev {name} mtu {mtu}{HOOK_SUFFIX}"
    )
}

/// Reads the MTU from a hook that `hook_command` has built; `None` for any other hook.
pub(crate) fn parse_from_hook(hook: &str) -> Option<&str> {
    let (_, mtu) = hook.strip_circumfix(HOOK_PREFIX, HOOK_SUFFIX)?.rsplit_once(" mtu ")?;
    Some(mtu)
}
