//! `/1.0/resources`: CPUs, memory and load of a member.

use basalt_types::resources::{Core, Cpu, Load, Memory, Resources, Socket, Thread};
use nix::sys::sysinfo::sysinfo;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/resources", Access::Unrestricted, Need::ViewCluster, get, "Hardware of the host.")
            .served_on_unix_socket_without_cluster()
            .with_target_member_parameter()
            .returns::<Resources>(),
    ]
}

async fn get(call: HttpCall) -> Reply {
    // If the parameter `target` names another member, this returns an error that makes the API forward the request.
    call.forward_to_target()?;
    let host = call.ports.membership.host_facts();
    let load = call.ports.telemetry.load(call.local_member_id()).unwrap_or_default();
    let cores = (0..u64::from(host.cpu_count)).map(|number| Core {
        core: number,
        die: 0,
        threads: vec![Thread { id: i64::try_from(number).unwrap_or(i64::MAX), online: true, ..Thread::default() }],
    });
    let system = sysinfo().map_err(|error| Error::Internal(format!("cannot read the load of the host: {error}")))?;
    let (average1, average5, average15) = system.load_average();
    reply::sync(Resources {
        cpu: Cpu {
            architecture: host.kernel_architecture,
            // The CPU topology is not read: all CPUs are shown as one socket.
            sockets: vec![Socket { cores: cores.collect(), ..Socket::default() }],
            total: u64::from(host.cpu_count),
        },
        memory: Memory {
            used: host.memory_total.saturating_sub(load.memory_available),
            total: host.memory_total,
            ..Memory::default()
        },
        // LXD calls the kernel's average over 15 minutes `Average10Min`.
        load: Load { average1, average5, average10: average15, processes: u64::from(system.process_count()) },
        ..Resources::default()
    })
}
