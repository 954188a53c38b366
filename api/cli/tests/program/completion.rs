//! Completion in bash.

use std::process::Command;

use crate::server::{Running, text};

/// The candidates of bash at the end of a line, with the script of `basalt completion`.
fn completed(running: &Running, line: &str) -> String {
    let script = text(&running.run(&["completion", "bash"]).stdout);
    // Bash splits words at these characters too, and completes what follows the last one.
    let split = line.replace(':', " : ").replace('=', " = ");
    let current = line.rsplit([' ', ':', '=']).next().unwrap();
    let last = if line.ends_with(' ') { "''" } else { "" };
    let words = format!("COMP_WORDS=(basalt {split} {last}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))");
    let place = format!("COMP_LINE='basalt {line}'; COMP_POINT=${{#COMP_LINE}}");
    let ask = format!("_clap_complete_basalt basalt '{current}' ''; echo \"${{COMPREPLY[*]}}\"");
    let mut bash = running.configured(Command::new("bash"));
    let done = bash.args(["-c", &format!("{script}\n{words}\n{place}\n{ask}")]).output().unwrap();
    text(&done.stdout).trim().to_owned()
}

#[test]
fn bash_completes_commands_and_configuration_keys() {
    let running = Running::start(true);
    assert_eq!(completed(&running, "lau"), "launch");
    assert_eq!(completed(&running, "config set c"), "cluster.max_voters= core.dns_address=");
    assert_eq!(completed(&running, "config set c1 limits.m"), "limits.memory=");
    assert_eq!(completed(&running, "config get c1 limits.m"), "limits.memory");
    assert_eq!(completed(&running, "profile set p1 limits.c"), "limits.cpu=");
    assert_eq!(completed(&running, "stop w"), "web");
    assert_eq!(completed(&running, "config set w"), "web");
    // No key follows an equals sign.
    let value = completed(&running, "config set c1 limits.cpu=");
    assert!(!value.contains("limits"), "{value}");
}

#[test]
fn bash_completes_remotes_and_names_after_them() {
    let running = Running::start(true);
    std::fs::create_dir_all(running.conf()).unwrap();
    let remotes = "[remotes.prod]\naddress = \"https://prod.example:8443\"\n";
    std::fs::write(running.conf().join("remotes.toml"), remotes).unwrap();
    assert_eq!(completed(&running, "stop p"), "prod:");
    assert_eq!(completed(&running, "stop local:w"), "web");
    assert_eq!(completed(&running, "config set local:"), "db web");
    assert_eq!(completed(&running, "config set local: c"), "cluster.max_voters= core.dns_address=");
    assert_eq!(completed(&running, "launch im"), "images:");
    assert_eq!(completed(&running, "--remote p"), "prod");
    assert_eq!(completed(&running, "--remote=p"), "prod");
    assert_eq!(completed(&running, "file pull w"), "web/");
    assert!(completed(&running, "file list w").starts_with("web"));
}

#[test]
fn bash_completes_keys_of_the_object_that_the_commands_are_named_like() {
    let running = Running::start(true);
    assert_eq!(completed(&running, "network zone record get example.org www user.a"), "user.a");
}

#[test]
fn bash_completes_keys_of_devices() {
    let running = Running::start(true);
    assert_eq!(completed(&running, "config device set c1 root si"), "size=");
    assert_eq!(completed(&running, "profile device get p1 root p"), "path");
}
