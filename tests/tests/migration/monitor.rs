//! The control socket of a QEMU.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result, ensure};
use basalt_tests::census;
use basalt_tests::testbed::Node;
use serde_json::{Value, json};

/// QEMU serves one connection at a time, so the agent waits while this exists.
#[derive(Debug)]
pub(super) struct Monitor(BufReader<UnixStream>);

impl Monitor {
    /// Connects to the only VM of a node.
    pub(super) fn of(node: &Node) -> Result<Self> {
        let mut sockets = census::guests(node).into_keys().map(|id| node.dir.join("qemu").join(id).join("qmp.sock"));
        let socket = UnixStream::connect(sockets.find(|socket| socket.exists()).context("a running VM")?)?;
        let mut monitor = Monitor(BufReader::new(socket));
        monitor.ask("qmp_capabilities", json!({}))?;
        Ok(monitor)
    }

    pub(super) fn ask(&mut self, command: &str, arguments: Value) -> Result<Value> {
        writeln!(self.0.get_mut(), "{}", json!({ "execute": command, "arguments": arguments }))?;
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line)?;
            let mut message: Value = serde_json::from_str(&line).context("QEMU's answer")?;
            ensure!(message["error"].is_null(), "{command}: {message}");
            if let Some(answer) = message.get_mut("return") {
                return Ok(answer.take());
            }
        }
    }
}
