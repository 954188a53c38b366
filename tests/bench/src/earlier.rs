//! Today's programs beside those of an earlier release: nothing may become slower.
//!
//! Both have a node of their own, and take turns within the same second: a machine that others share is faster in one
//! minute than in the next.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::comparison::in_turn;
use super::daemons::Daemons;
use super::engine::{creations, start_by_api};
use super::{Report, Sample, Target};
use basalt_tests::release;
use basalt_tests::testbed::{Options, Testbed};

/// The release that everything is compared with.
const RELEASE: &str = "5699558";
const STARTS: usize = 60;
const SERIES: usize = 40;
/// Instances in each series.
const EACH: usize = 25;
/// How much slower may still be noise.
const NOISE: f64 = 0.05;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("release {RELEASE}: one node each, dir pool");
    let programs = release::programs(RELEASE)?;
    let beds = [bed(None)?, bed(Some(&programs))?];
    let nodes = [&beds[0].nodes[0], &beds[1].nodes[0]];
    let others = &format!("release {RELEASE}");
    let starts = in_turn(nodes, STARTS, |node, _| Ok(start_by_api(&node.api())?.as_secs_f64() * 1000.0))?.map(Sample);
    report.ratio(("container start", "ms"), &starts[0], (others, &starts[1]), Target::AtMost(1.0 + NOISE));
    for clients in [1, 8] {
        let before = nodes.map(|node| Daemons::of([node]).cpu());
        let created = in_turn(nodes, SERIES, |node, round| {
            Ok(creations(node, clients, EACH, &format!("c{clients}-{round}"))?.rate)
        })?
        .map(Sample);
        let figure = format!("create, {clients} client{}", if clients == 1 { "" } else { "s" });
        report.ratio((&figure, "/s"), &created[0], (others, &created[1]), Target::AtLeast(1.0 - NOISE));
        let mut used = [Sample::default(), Sample::default()];
        for ((used, node), before) in used.iter_mut().zip(nodes).zip(before) {
            used.push_time(
                Daemons::of([node]).cpu()?.saturating_sub(before?) / u32::try_from(SERIES * EACH * clients)?,
            );
        }
        report.ratio(
            (&format!("{figure}: CPU of each"), "ms"),
            &used[0],
            (others, &used[1]),
            Target::AtMost(1.0 + NOISE),
        );
    }
    Ok(())
}

/// One node with a container.
fn bed(programs: Option<&Path>) -> Result<Testbed> {
    let bed = Testbed::cluster(&Options { programs: programs.map(Path::to_owned), ..Options::real(1) })?;
    let file = bed.dir().join("busybox.tar.gz");
    basalt_tests::image::busybox(&file)?;
    let node = &bed.nodes[0];
    node.basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "busybox"])?;
    node.api().create("bench", "busybox", None, &Value::Null)?;
    Ok(bed)
}
