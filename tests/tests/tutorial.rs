//! Runs the commands of `node/docs/tutorial.md` on three members, and checks the output that the page shows.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, migration, require, wait};

const PAGE: &str = include_str!("../../node/docs/tutorial.md");

fn run(bed: &Testbed, node: &Node, line: &str) -> Result<String> {
    assert!(line.starts_with("basalt"), "only our own programs may run on this host: {line}");
    let programs = std::path::PathBuf::from(&node.command_line()[0]);
    let path = format!("{}:{}", programs.parent().unwrap().display(), std::env::var("PATH")?);
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(bed.dir()).env("PATH", path).env("BASALT_DIR", &node.dir);
    let output = shell.stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
#[ignore = "make deep"]
fn commands_work_with_containers_and_a_vm() {
    require!(facility::live_migration());
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), keys.path().display().to_string()];
    let bed = Testbed::start(&Options { arguments, ..Options::real(3) }).unwrap();
    let nas = bed.dir().join("nas");
    std::fs::create_dir(&nas).unwrap();
    let mut page = PAGE.replace("/etc/basalt/backup", keys.path().to_str().unwrap());
    page = page.replace("/mnt/nas", nas.to_str().unwrap());
    for (index, node) in bed.nodes.iter().enumerate() {
        page = page.replace(&format!("192.0.2.{}:8443", index + 1), &node.api_address());
        page = page.replace(&format!("node{}", index + 1), &node.name);
    }
    let (mut lines, mut previous, mut checked) = (page.lines().peekable(), String::new(), 0);
    while let Some(line) = lines.next() {
        if line.starts_with("<!-- test: cut the power") {
            migration::wait_for_copy(&bed.nodes[0].api(), "web").unwrap();
            migration::wait_for_guard(&bed.nodes[0]).unwrap();
            bed.nodes[0].lose_power().unwrap();
        }
        let Some((host, command)) = line.strip_prefix("    ").and_then(|line| line.split_once("$ ")) else { continue };
        let node = bed.node(host).unwrap();
        let command = command.replace("TOKEN", previous.split_whitespace().last().unwrap_or_default());
        println!("{host}$ {command}");
        match lines.next_if(|next| next.starts_with("    ") && !next.contains("$ ")) {
            None => previous = run(&bed, node, &command).unwrap(),
            Some(expected) => {
                // A reader repeats these commands, too, until the guest has booted.
                let matches = || Ok(run(&bed, node, &command)?.trim() == expected.trim());
                wait::until_true(&command, Duration::from_secs(240), matches).unwrap();
                checked += 1;
            }
        }
    }
    assert_eq!(checked, 6);
}
