//! Hot-plug: the time from the request until a running container has a new interface or directory.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Report, Sample, Target};
use basalt_tests::api::Api;
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{census, image};

const ROUNDS: usize = 10;
/// How often the guest is looked at.
const POLL: Duration = Duration::from_millis(1);
const LIMIT: Duration = Duration::from_secs(10);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("hot-plug: one node, dir pool");
    let bed = Testbed::cluster(&Options::real(1))?;
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file)?;
    node.basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "busybox"])?;
    api.create("plug", "busybox", None, &Value::Null)?;
    api.act("plug", "start", false)?;
    let guest = census::of(node)?.guests.into_values().next().context("a running guest")?;
    let inside = Path::new("/proc").join(guest.pid.to_string());
    let shared = bed.dir().join("shared");
    std::fs::create_dir_all(&shared).context("a directory to share")?;
    std::fs::write(shared.join("note"), "here").context("a file to share")?;

    let nic = json!({"type": "nic", "network": "basaltbr0", "name": "eth1"});
    let has_nic = || std::fs::read_to_string(inside.join("net/dev")).is_ok_and(|all| all.contains("eth1:"));
    let nics = plug(&api, &nic, &has_nic)?;
    report.check("hot-plug of a NIC", &nics, "ms", Target::AtMost(100.0));

    let disk = json!({"type": "disk", "source": shared, "path": "/data"});
    let disks = plug(&api, &disk, &|| inside.join("root/data/note").exists())?;
    report.check("hot-plug of a disk", &disks, "ms", Target::AtMost(100.0));
    Ok(())
}

/// Alternately adds and removes the device; measures the time until the guest sees it.
fn plug(api: &Api, device: &Value, is_there: &(dyn Fn() -> bool + Sync)) -> Result<Sample> {
    let mut sample = Sample::default();
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        let (seen, answer) = std::thread::scope(|scope| {
            let seen = scope.spawn(|| {
                while !is_there() && begun.elapsed() < LIMIT {
                    std::thread::sleep(POLL);
                }
                begun.elapsed()
            });
            let answer = api.run("PATCH", "/1.0/instances/plug", &json!({"devices": {"extra": device}}));
            (seen.join().expect("looking does not panic"), answer)
        });
        answer?;
        ensure!(seen < LIMIT, "the guest did not get {device}");
        sample.push_time(seen);
        let mut body = api.get("/1.0/instances/plug")?;
        body["devices"].as_object_mut().context("the instance's devices")?.remove("extra");
        api.run("PUT", "/1.0/instances/plug", &body)?;
        ensure!(!is_there(), "the guest kept {device}");
    }
    Ok(sample)
}
