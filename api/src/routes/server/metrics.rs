//! `/1.0/metrics`: metrics of this member's guests and of this program.

use basalt_service::server::warning;

use crate::call::HttpCall;
use crate::error::Error;
use crate::metrics::{Daemon, Names, Sample, page, protection};
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/metrics", Access::Metrics, Need::View, get, "Metrics of this member, for Prometheus.")
            .without_cluster()
            .in_project()
            .at_member()
            .with(&[Parameter::Format])
            .returns_raw("text/plain; version=0.0.4; charset=utf-8"),
    ]
}

/// Content type that Prometheus expects.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

async fn get(call: HttpCall) -> Reply {
    call.on_target()?;
    let names = match call.query("format") {
        None => call.dialect.metrics(),
        Some(word) => Names::parse(word).ok_or_else(|| Error::invalid("format", "is not lxd, incus or basalt"))?,
    };
    let me = call.me();
    let wanted = call.query("project").map(|_| call.project()).transpose()?;
    let restriction = call.who.restriction(&call.view);
    let visible = |project: &_| restriction.is_none_or(|projects| projects.contains(project));
    let live = call.ports.telemetry.here();
    let own = call.view.assigned_to(me);
    let own: Vec<_> = own.filter(|i| visible(&i.project) && wanted.as_ref().is_none_or(|p| *p == i.project)).collect();
    let samples: Vec<Sample> = own
        .iter()
        .filter_map(|i| {
            Some(Sample {
                name: i.name.to_string(),
                project: i.project.to_string(),
                kind: i.spec.kind.as_str(),
                live: live.get(&i.id)?.clone(),
            })
        })
        .collect();
    // Metrics of the program are not for callers that see only some projects.
    let all = restriction.is_none();
    let daemon = all.then(|| Daemon {
        uptime_secs: call.api.started.elapsed().as_secs_f64(),
        operations: call.tasks.operations.list().iter().filter(|(_, op)| !op.is_final()).count(),
        warnings: warning::open(&call),
    });
    let registry = all.then_some(&call.api.registry);
    let mut text = protection::of_instances(&call, &call.api.known_copies, &own);
    if names == Names::Basalt {
        text.push_str(&protection::running(&own));
    }
    if all {
        text.push_str(&protection::of_targets(&call));
    }
    text.push_str(&page(names, &samples, daemon, registry));
    Ok(reply::raw(CONTENT_TYPE, text))
}
