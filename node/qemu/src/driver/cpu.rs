//! The CPU of this host, and of the VMs that start on it: see `hardware::features`.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use basalt_driver::{Error, GuestSpec};
use basalt_model::cpu::CpuModel;
use basalt_runtime::fs;
use tokio::sync::Mutex;

use super::QemuDriver;
use crate::accelerator::Accelerator;
use crate::expansion::{Expander, Features};
use crate::hardware::{self, HostCpu, Processor};
use crate::probe;

/// QEMU's model for the host's processor.
const HOST: &str = "host";

/// The modification times of QEMU and of `/dev/kvm`. They change with an upgrade, and when the kernel module is loaded
/// again, for example with `nested=1`.
type Installed = [Option<SystemTime>; 2];

/// QEMU's last answer about the host.
#[derive(Debug, Default)]
pub(super) struct KnownCpu(Mutex<Option<(Installed, Arc<HostCpu>)>>);

fn no_answer(why: String) -> Error {
    Error::Host(format!("QEMU does not report the host's CPU: {why}"))
}

impl QemuDriver {
    fn expander<'a>(&'a self, qemu: &'a Path) -> Expander<'a> {
        Expander { runner: &*self.host.runner, qemu, accelerator: "kvm" }
    }

    /// Returns the host's CPU as it is available to VMs; `None` if VMs are emulated.
    pub(super) async fn cpu(&self) -> Result<Option<Arc<HostCpu>>, Error> {
        let (Accelerator::Kvm, Some(qemu)) = (self.accelerator().await, probe::qemu()) else { return Ok(None) };
        let installed = [qemu.as_path(), Path::new("/dev/kvm")].map(|path| fs::metadata(path).ok()?.modified().ok());
        let mut known = self.known_cpu.0.lock().await;
        if known.as_ref().is_none_or(|(then, _)| *then != installed) {
            let found = HostCpu::query(self.expander(&qemu), HOST).await.map_err(no_answer)?;
            *known = Some((installed, Arc::new(found)));
        }
        Ok(known.as_ref().map(|(_, cpu)| Arc::clone(cpu)))
    }

    /// Returns the processor to record for a booting VM, whose last recorded one is `before`, and its CPU model. There
    /// is no CPU model if the VM is emulated, or if `raw.qemu` chooses one.
    pub(super) async fn cpu_at_boot(
        &self,
        guest: &GuestSpec,
        before: Option<Processor>,
    ) -> Result<(Option<Processor>, Option<CpuModel>), Error> {
        let vm = guest.vm()?;
        let host = self.cpu().await?;
        let own = Processor::at_next_start(before, host.as_ref().map(|host| host.processor.clone()));
        let (Some(host), Some(qemu), Some(first)) = (host, probe::qemu(), own.clone()) else { return Ok((own, None)) };
        let own = host.record(first, vm);
        if hardware::replaces_processor(vm)? {
            return Ok((Some(own), None));
        }
        let baseline = &vm.cpu_baseline;
        let refuse = |why: String| {
            let group = baseline.group.as_ref().map(ToString::to_string).unwrap_or_default();
            Error::Host(format!("the CPU of cluster group {group}: {why} (`basalt cluster group edit {group}`)"))
        };
        let mut defined = None;
        if baseline.model.is_some() || !baseline.flags.is_empty() {
            // QEMU's named models have no nested virtualization.
            let nesting = if vm.nested { host.nesting().map(|name| (name.to_owned(), true)) } else { None };
            let flags: Features = nesting.into_iter().chain(baseline.flags.clone()).collect();
            let model = baseline.model.as_deref().unwrap_or(HOST);
            defined = Some(self.expander(&qemu).features(model, &flags).await.map_err(refuse)?);
        }
        let cpu = host.at_boot(&own, vm, hardware::memory(guest), defined.as_ref()).map_err(refuse)?;
        let cpu = host.consistent(self.expander(&qemu), HOST, cpu).await.map_err(no_answer)?;
        Ok((Some(own), Some(cpu)))
    }

    /// Returns the `-cpu` options that turn the host's processor into the VM's `own`, using its `cpu` model if known.
    pub(super) async fn cpu_options(&self, own: Option<&Processor>, cpu: Option<&CpuModel>) -> Result<String, Error> {
        Ok(match (self.cpu().await?, own, cpu) {
            (Some(host), Some(own), Some(cpu)) => host.options(own, cpu),
            (Some(host), Some(own), None) => own.options(&host.processor, &host.names),
            (None, _, _) | (_, None, _) => String::new(),
        })
    }
}
