//! Metrics for the run state of this member's instances, and for the verdicts (health assessments) on their failover,
//! standby copies and backups, and on backup targets.

use std::fmt::Write;
use std::sync::Arc;

use basalt_model::instance::Instance;
use basalt_port::clock;
use basalt_service::Call;
use basalt_service::protection::{ProtectionAssessor, StandbyCopyAges, backup};
use basalt_types::protection::Level;
use parking_lot::Mutex;

/// The ages of the standby copies, as the members reported them after the previous Prometheus scrape. They are cached
/// so that a scrape never waits for other members.
#[derive(Debug, Clone, Default)]
pub(crate) struct StandbyCopyCache(Arc<Mutex<Option<Arc<StandbyCopyAges>>>>);

impl StandbyCopyCache {
    /// Returns the cached ages, and starts a task that fetches current ones for the next scrape.
    fn get_and_refresh(&self, call: &Call) -> Option<Arc<StandbyCopyAges>> {
        let cache = self.clone();
        let telemetry = call.ports.telemetry.clone();
        call.tasks.spawner.spawn("standby copies for metrics", async move {
            let copies = Arc::new(telemetry.standby_copies().await);
            *cache.0.lock() = Some(copies);
        });
        self.0.lock().clone()
    }
}

/// Renders the protection verdicts of instances. A kind of protection that is not configured has no sample.
pub(crate) fn render_instance_verdicts(call: &Call, cache: &StandbyCopyCache, instances: &[&Instance]) -> String {
    let has_copies = instances.iter().any(|instance| call.view.standby_members.contains_key(&instance.id));
    let copies = if has_copies { cache.get_and_refresh(call) } else { None };
    let raft_status = call.tasks.cluster.raft_status();
    let mut assessor = ProtectionAssessor::new(&call.view, &raft_status, copies.as_deref(), clock::now());
    let mut samples = Vec::new();
    for instance in instances {
        let protection = assessor.assess(instance);
        for (kind, verdict) in protection.verdicts() {
            samples.push((format!("kind={kind:?},{}", instance_labels(instance)), verdict.level));
        }
    }
    render_verdict_family("basalt_instance_protection", "Verdict on the failover, standby copies or backups", &samples)
}

/// Renders whether each instance runs. A stopped instance has no usage metrics, and would look deleted without this
/// gauge.
pub(crate) fn render_running_gauge(instances: &[&Instance]) -> String {
    const NAME: &str = "basalt_instance_running";
    if instances.is_empty() {
        return String::new();
    }
    let mut text = format!("# HELP {NAME} 1 if the guest runs or is frozen.\n# TYPE {NAME} gauge\n");
    for instance in instances {
        let _ = writeln!(text, "{NAME}{{{}}} {}", instance_labels(instance), u8::from(instance.is_running_or_frozen()));
    }
    text
}

fn instance_labels(instance: &Instance) -> String {
    format!("name={:?},project={:?}", instance.name.as_str(), instance.project.as_str())
}

/// Renders the verdicts on all backup targets.
pub(crate) fn render_backup_target_verdicts(call: &Call) -> String {
    let raft_status = call.tasks.cluster.raft_status();
    let samples = call.view.backup_targets.values().map(|target| {
        (format!("target={:?}", target.name.as_str()), backup::assess_target(&call.view, &raft_status, target).level)
    });
    render_verdict_family("basalt_backup_target_verdict", "Verdict on a backup target", &samples.collect::<Vec<_>>())
}

/// Renders one gauge. Each sample is its formatted labels and its verdict level.
fn render_verdict_family(name: &str, help: &str, samples: &[(String, Level)]) -> String {
    let mut text = String::new();
    for (labels, level) in samples {
        let value = match level {
            Level::Off => continue,
            Level::Good => 0,
            Level::Unknown => 1,
            Level::Warning => 2,
            Level::Bad => 3,
        };
        if text.is_empty() {
            let _ = writeln!(text, "# HELP {name} {help}: 0 good, 1 unknown, 2 warning, 3 bad.\n# TYPE {name} gauge");
        }
        let _ = writeln!(text, "{name}{{{labels}}} {value}");
    }
    text
}
