//! `/1.0/metrics`: metrics of this member's guests and of the agent itself. They include verdicts, which rate the
//! health of backup targets, and how well failover, standby copies and backups protect each instance.

use basalt_service::server::warning;

use crate::call::HttpCall;
use crate::error::Error;
use crate::metrics::{DaemonSample, InstanceSample, NamingScheme, protection, render_page};
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

/// Returns the route. `Access::Metrics` admits trusted clients and metrics certificates, or all callers if
/// `core.metrics_authentication` is off. `in_project` declares the query parameter `project`. The parameter `target`
/// names the member that answers.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/metrics", Access::Metrics, Need::View, get, "Metrics of this member, for Prometheus.")
            .served_without_cluster()
            .in_project()
            .with_target_member_parameter()
            .with_parameters(&[Parameter::Format])
            .returns_raw("text/plain; version=0.0.4; charset=utf-8"),
    ]
}

/// Content type that Prometheus expects.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

async fn get(call: HttpCall) -> Reply {
    call.forward_to_target()?;
    let naming = match call.query("format") {
        // The dialect is the kind of client, as its `User-Agent` header shows.
        None => call.dialect.metric_naming(),
        Some(word) => {
            NamingScheme::parse(word).ok_or_else(|| Error::invalid("format", "is not lxd, incus or basalt"))?
        }
    };
    let local_member = call.local_member_id();
    let requested_project = call.query("project").map(|_| call.project()).transpose()?;
    let allowed_projects = call.caller.metrics_projects(&call.view);
    let is_visible = |project: &_| allowed_projects.is_none_or(|projects| projects.contains(project));
    let live_states = call.ports.telemetry.local_live_states();
    let local_instances = call.view.instances_owned_by(local_member);
    let local_instances: Vec<_> = local_instances
        .filter(|i| is_visible(&i.project) && requested_project.as_ref().is_none_or(|p| *p == i.project))
        .collect();
    let samples: Vec<InstanceSample> = local_instances
        .iter()
        .filter_map(|i| {
            Some(InstanceSample {
                name: i.name.to_string(),
                project: i.project.to_string(),
                kind: i.spec.kind.as_str(),
                live_state: live_states.get(&i.id)?.clone(),
            })
        })
        .collect();
    // Callers that see only some projects do not get the metrics of the agent itself.
    let is_unrestricted = allowed_projects.is_none();
    let daemon = is_unrestricted.then(|| DaemonSample {
        uptime_secs: call.api.started_at.elapsed().as_secs_f64(),
        operation_count: call.tasks.operations.list().iter().filter(|(_, op)| !op.is_final()).count(),
        warning_count: warning::count_unresolved(&call),
    });
    let registry = is_unrestricted.then_some(&call.api.registry);
    let mut text = protection::render_instance_verdicts(&call, &call.api.standby_copy_cache, &local_instances);
    if naming == NamingScheme::Basalt {
        text.push_str(&protection::render_running_gauge(&local_instances));
    }
    if is_unrestricted {
        text.push_str(&protection::render_backup_target_verdicts(&call));
    }
    text.push_str(&render_page(naming, &samples, daemon, registry));
    Ok(reply::raw(CONTENT_TYPE, text))
}
