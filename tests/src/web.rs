//! The web console and the npm packages of its tests.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::host;
use crate::testbed::{self, Testbed};

const TREE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Makes sure that all npm packages are installed. Returns `api/web`, where `node` finds them.
///
/// # Errors
/// If they cannot be installed, e.g. without a network.
pub fn tools() -> Result<PathBuf> {
    make(&["web-tools"])?;
    Ok(Path::new(TREE).join("api/web"))
}

/// Like [`tools`], and builds the console if it is out of date. Returns its directory.
///
/// # Errors
/// If the packages cannot be installed, or the build fails.
pub fn built() -> Result<PathBuf> {
    make(&["web-tools", "web"])?;
    testbed::programs::console()
}

/// Runs `api/web/tests/SCRIPT.ts` against a cluster, and returns the lines that it prints. A browser needs a link to
/// the host. With the line `ask: kill NAME` or `ask: start NAME`, the script has an agent killed or started.
///
/// # Errors
/// If the script fails. Its screenshots are then in `web-failures` in the target directory.
pub fn run(script: &str, bed: &Testbed, variables: &[(&str, &str)]) -> Result<Vec<String>> {
    built()?;
    // A script gets no address that would lead out of the testbed.
    let is_reachable = bed.fabric.has_host_link();
    let describe = |node: &testbed::Node| json!({"name": node.name, "url": is_reachable.then(|| node.url()), "directory": node.dir});
    let members: Vec<Value> = bed.nodes.iter().map(describe).collect();
    let mut node = Command::new("node")
        .args(["--test-reporter=spec", &format!("tests/{script}.ts")])
        .current_dir(Path::new(TREE).join("api/web"))
        .env("BASALT_CLUSTER", json!({"program": testbed::basalt(), "members": members}).to_string())
        .env("BASALT_OUTPUT", host::target()?.join("web-failures"))
        .envs(variables.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("run node")?;
    let (mut answers, output) = node.stdin.take().zip(node.stdout.take()).context("node has no pipes")?;
    let mut lines = Vec::new();
    for line in BufReader::new(output).lines() {
        let line = line?;
        println!("{line}");
        if let Some(asked) = line.strip_prefix("ask: ") {
            match asked.split_once(' ') {
                Some(("kill", name)) => bed.node(name)?.kill(),
                Some(("start", name)) => bed.node(name)?.start()?,
                _ => bail!("{script} asks for {asked:?}"),
            }
            writeln!(answers, "done")?;
        }
        lines.push(line);
    }
    let status = node.wait()?;
    ensure!(status.success(), "{script}: {status}");
    Ok(lines)
}

fn make(targets: &[&str]) -> Result<()> {
    let _lock = host::lock("web")?;
    let output = format!("BASALT_WEB_DIR={}", testbed::programs::console()?.display());
    host::run(&[&["make", "--silent", "--directory", TREE, &output], targets].concat()).map(drop)
}
