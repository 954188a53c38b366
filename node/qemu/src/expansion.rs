//! Asks QEMU which features a CPU model has on this host, with `query-cpu-model-expansion`.
//!
//! Each query runs a QEMU without a machine, which takes about 50 ms.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use basalt_runtime::{CommandRunner, Invocation, error_chain};
use serde_json::{Value, json};

/// Time limit, enough for QEMU to start on a busy host.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether each feature is on, by its name.
pub(crate) type Features = BTreeMap<String, bool>;

/// Queries CPU models with one QEMU program and one accelerator, such as KVM.
#[derive(Clone, Copy)]
pub(crate) struct CpuModelExpander<'a> {
    pub(crate) runner: &'a dyn CommandRunner,
    pub(crate) qemu: &'a Path,
    pub(crate) accelerator: &'a str,
}

impl CpuModelExpander<'_> {
    /// Returns each feature that QEMU knows, and whether it is enabled in `model` with these `flags`.
    pub(crate) async fn query_features(self, model: &str, flags: &Features) -> Result<Features, String> {
        self.expand("static", model, flags).await
    }

    /// Returns the properties of a model that has all Hyper-V enlightenments that the kernel supports.
    pub(crate) async fn query_enlightenments(self, model: &str) -> Result<Features, String> {
        self.expand("full", model, &[("hv-passthrough".to_owned(), true)].into()).await
    }

    async fn expand(self, expansion_type: &str, model: &str, flags: &Features) -> Result<Features, String> {
        let arguments = json!({ "type": expansion_type, "model": { "name": model, "props": flags } });
        let commands = [
            json!({ "execute": "qmp_capabilities" }),
            json!({ "execute": "query-cpu-model-expansion", "arguments": arguments, "id": expansion_type }),
            json!({ "execute": "quit" }),
        ];
        let invocation = Invocation::new(self.qemu.to_string_lossy())
            .args(["-nodefaults", "-no-user-config", "-display", "none", "-machine", "none"])
            .args(["-accel", self.accelerator, "-qmp", "stdio"])
            .stdin(commands.map(|command| format!("{command}\n")).concat())
            .time_limit(TIMEOUT);
        let output = self.runner.run(invocation).await.map_err(|error| error_chain(&error))?.stdout_text();
        let mut messages = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let response = messages.find(|message| message["id"] == expansion_type).unwrap_or_default();
        let Some(properties) = response["return"]["model"]["props"].as_object() else {
            return Err(response["error"]["desc"].as_str().unwrap_or("QEMU did not answer").to_owned());
        };
        Ok(properties.iter().filter_map(|(name, value)| Some((name.clone(), value.as_bool()?))).collect())
    }
}
