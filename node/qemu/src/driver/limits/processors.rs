//! The number of processors of a running VM.
//!
//! QEMU tracks the CPU hot-plug slots and their contents. The last processor is removed first, so a VM's processors
//! always occupy the first slots, and the target of a migration needs to know only their count.

use std::time::{Duration, Instant};

use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_runtime::{BoxError, error_chain};

use crate::driver::QemuDriver;
use crate::driver::vm_record::VmRecord;
use crate::qmp::{DeviceAdd, ProcessorSlot, Qmp, QmpError, QueryHotpluggableCpus, QueryKvm};

/// The name of this step in error messages.
const STEP: &str = "apply limits.cpu";
/// How long a guest may take to release a processor, and to use new ones.
const HOTPLUG_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Script that onlines all CPUs, which not every kernel does by itself. Succeeds if at least `$1` CPUs are online.
const ONLINE_SCRIPT: &str = r#"for cpu in /sys/devices/system/cpu/cpu[0-9]*/online; do
    grep -q 1 "$cpu" || echo 1 >"$cpu"
done
[ "$(grep -c ^processor /proc/cpuinfo)" -ge "$1" ]"#;

impl QemuDriver {
    /// Hot-plugs or unplugs CPUs until a running VM has its configured number, as far as it has slots for them.
    ///
    /// # Errors
    /// The configured number cannot take effect now, and is deferred. The error gives the reason.
    pub(in crate::driver) async fn change_processors(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let desired_count = guest.vm()?.vcpu_count;
        let record = self.host.read_vm_record(id)?;
        let unit = if desired_count == 1 { "CPU" } else { "CPUs" };
        let deferred_error = |reason: &str, when_text: &str| {
            let detail = format!("{reason}: the VM gets {desired_count} {unit} {when_text}");
            Error::DeferredToNextStart { id, action: STEP, detail }
        };
        let next_start_error = |reason: &str| deferred_error(reason, "at its next start");
        // The headroom is the limit to which the running VM can grow.
        let headroom = record.devices.as_ref().and_then(|devices| devices.headroom);
        let count = match headroom {
            Some(headroom) => desired_count.min(headroom.max_vcpu_count),
            None if desired_count == record.vcpu_count => return Ok(()),
            None => return Err(next_start_error("it has no CPU hot-plug slots")),
        };
        let hotplug = async { set_processor_count(&mut self.connect_qmp(id).await?, count).await };
        hotplug.await.map_err(|error: BoxError| next_start_error(&error_chain(&*error)))?;
        if count > record.vcpu_count {
            // After an error here, the change is retried later, and may succeed once the guest has booted.
            self.online_processors(id, count)
                .await
                .map_err(|reason| deferred_error(reason, "soon, or at its next start"))?;
        }
        // Update the record last, so that a failed attempt is retried.
        let record = VmRecord { vcpu_count: count, ..record };
        record.write(&self.directory(id)).map_err(step_error(id, "write the record"))?;
        if count < desired_count { Err(next_start_error(&format!("it has slots for {count}"))) } else { Ok(()) }
    }

    /// Waits until the guest uses its new processors.
    async fn online_processors(&self, id: InstanceId, count: u32) -> Result<(), &'static str> {
        let started_at = Instant::now();
        loop {
            match self.host.run_in_guest(id, ONLINE_SCRIPT, &[&count.to_string()]).await {
                Some(0) => return Ok(()),
                // The guest kernel may not have detected the new CPUs yet.
                Some(_) if started_at.elapsed() < HOTPLUG_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
                Some(_) => return Err("the guest OS is not using the new CPUs"),
                None => return Err("its agent is not responding, so the guest OS may not use the new CPUs"),
            }
        }
    }
}

/// How many processors a running VM has.
pub(in crate::driver) async fn count_processors(qmp: &mut Qmp) -> Result<u32, QmpError> {
    let slots = qmp.run(&QueryHotpluggableCpus {}).await?;
    // A slot has a `qom_path` if there is a processor in it.
    Ok(u32::try_from(slots.iter().filter(|slot| slot.qom_path.is_some()).count()).unwrap_or(u32::MAX))
}

/// Makes sure that exactly the first `count` slots have a processor.
async fn set_processor_count(qmp: &mut Qmp, count: u32) -> Result<(), BoxError> {
    let mut slots = qmp.run(&QueryHotpluggableCpus {}).await?;
    slots.sort_by_key(topology_position);
    let (needed_slots, surplus_cpus) = slots.split_at(slots.len().min(usize::try_from(count).unwrap_or(usize::MAX)));
    for (n, slot) in needed_slots.iter().enumerate().filter(|(_, slot)| slot.qom_path.is_none()) {
        let mut device = slot.props.clone();
        device["driver"] = slot.driver.clone().into();
        device["id"] = format!("processor{n}").into();
        qmp.run(&DeviceAdd { device }).await.map_err(|error| {
            if error.is_barred_by_firmware() {
                BoxError::from("an emulated VM with secure boot does not support CPU hot-plug")
            } else {
                BoxError::from(error)
            }
        })?;
    }
    let surplus_cpus: Vec<&String> = surplus_cpus.iter().rev().filter_map(|slot| slot.qom_path.as_ref()).collect();
    if !surplus_cpus.is_empty() && !qmp.run(&QueryKvm {}).await?.enabled {
        // QEMU counts all CPUs that it has ever emulated for the VM, and exits if a later hot-plug exceeds the maximum.
        return Err("an emulated VM does not support CPU hot-unplug".into());
    }
    for processor in surplus_cpus {
        qmp.unplug(processor, HOTPLUG_TIMEOUT).await?;
    }
    Ok(())
}

/// Returns the position of a slot in the CPU topology. QEMU may omit some levels.
fn topology_position(slot: &ProcessorSlot) -> [Option<u64>; 5] {
    ["socket-id", "die-id", "module-id", "core-id", "thread-id"].map(|part| slot.props[part].as_u64())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    /// What a VM runs on.
    #[derive(Clone, Copy, PartialEq)]
    enum On {
        Kvm,
        Emulator,
        EmulatorWithSecureBoot,
    }

    /// A VM with three slots: the paths of the processors in them, and what it runs on.
    struct Fake(BTreeMap<u64, String>, On);

    impl Fake {
        fn answer(&mut self, message: &Value) -> String {
            let arguments = &message["arguments"];
            let done = json!({ "return": {} });
            match message["execute"].as_str().unwrap() {
                "query-hotpluggable-cpus" => {
                    let slot = |core: u64| {
                        let props = json!({ "core-id": core, "thread-id": 0, "socket-id": 0, "node-id": 0 });
                        let mut slot = json!({ "type": "max-x86_64-cpu", "vcpus-count": 1, "props": props });
                        if let Some(path) = self.0.get(&core) {
                            slot["qom-path"] = path.clone().into();
                        }
                        slot
                    };
                    // QEMU lists the slots in reverse order.
                    json!({ "return": [slot(2), slot(1), slot(0)] }).to_string()
                }
                "query-kvm" => json!({ "return": { "enabled": self.1 == On::Kvm, "present": true } }).to_string(),
                "device_add" if self.1 == On::EmulatorWithSecureBoot => {
                    let text = "cpu hotplug with SMI wasn't enabled by firmware";
                    json!({ "error": { "class": "GenericError", "desc": text } }).to_string()
                }
                "device_add" => {
                    assert_eq!((&arguments["driver"], &arguments["node-id"]), (&json!("max-x86_64-cpu"), &json!(0)));
                    let path = format!("/machine/peripheral/{}", arguments["id"].as_str().unwrap());
                    assert!(self.0.insert(arguments["core-id"].as_u64().unwrap(), path).is_none(), "it has one");
                    done.to_string()
                }
                "device_del" => {
                    let path = arguments["id"].as_str().unwrap();
                    self.0.retain(|_, held| held != path);
                    format!("{}\r\n{done}", json!({ "event": "DEVICE_DELETED", "data": { "path": path } }))
                }
                _ => done.to_string(),
            }
        }
    }

    /// Starts with a VM that has one processor, and sets its processor count to each of `counts` in turn. Returns the
    /// paths of the processors at the end, and the error of the last change, if any.
    async fn change(counts: &[u32], on: On) -> (Vec<String>, Option<String>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let server = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = BufReader::new(stream);
            stream.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
            let mut fake = Fake([(0, "/machine/unattached/device[0]".to_owned())].into(), on);
            let mut line = String::new();
            while stream.read_line(&mut line).await.unwrap() > 0 {
                let answer = fake.answer(&serde_json::from_str(&line).unwrap());
                stream.write_all(format!("{answer}\r\n").as_bytes()).await.unwrap();
                line.clear();
            }
            fake.0
        };
        let client = async {
            let mut qmp = Qmp::connect(&path, HOTPLUG_TIMEOUT).await.unwrap();
            let mut failed = None;
            for count in counts {
                failed = set_processor_count(&mut qmp, *count).await.err().map(|error| error.to_string());
                assert_eq!(count_processors(&mut qmp).await.unwrap() == *count, failed.is_none());
            }
            failed
        };
        let (left, failed) = tokio::join!(server, client);
        (left.into_values().collect(), failed)
    }

    #[tokio::test]
    async fn processors_are_added_and_removed_in_the_last_slots() {
        let [first, second] = ["/machine/unattached/device[0]", "/machine/peripheral/processor1"].map(str::to_owned);
        assert_eq!(change(&[3, 3, 1, 2], On::Kvm).await, (vec![first.clone(), second.clone()], None));
        let refused = Some("an emulated VM does not support CPU hot-unplug".to_owned());
        assert_eq!(change(&[2, 1], On::Emulator).await, (vec![first.clone(), second], refused));
        let refused = Some("an emulated VM with secure boot does not support CPU hot-plug".to_owned());
        assert_eq!(change(&[2], On::EmulatorWithSecureBoot).await, (vec![first], refused));
    }
}
