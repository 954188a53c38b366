//! Rules that the compiler does not check: which crate may import which, and what is at the top level.
//!
//! This crate has only tests. They read `cargo metadata` and the source text, and link nothing of the product but the
//! tables of configuration keys.

#![cfg(test)]
#![allow(clippy::disallowed_methods)] // the facts come from cargo

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_model::keys::OBJECTS;
use serde_json::Value;

/// Directory, name, and permitted imports of each workspace crate, these without `basalt-`. `*` allows all.
const TABLE: &[(&str, &str, &str)] = &[
    ("raft/schema", "basalt-schema", ""),
    ("raft/model", "basalt-model", "schema"),
    ("node/tls", "basalt-tls", ""),
    ("node/runtime", "basalt-runtime", "model"),
    ("scheduler", "basalt-scheduler", "model"),
    ("node/driver", "basalt-driver", "model runtime"),
    ("storage/layers", "basalt-layers", "model runtime"),
    ("storage", "basalt-storage", "layers model runtime"),
    ("storage/shared", "basalt-shared", "driver model runtime storage"),
    ("ovn", "basalt-ovn", "model runtime tls"),
    ("raft", "basalt-raft", "model runtime tls"),
    ("node/net", "basalt-net", "model runtime"),
    ("node/lxc", "basalt-lxc", "model runtime driver"),
    ("node/vm", "basalt-vm", "model runtime driver tls"),
    ("node/qemu", "basalt-qemu", "model runtime driver layers vm"),
    ("node/vmm", "basalt-vmm", ""),
    ("node/microvm", "basalt-microvm", "model runtime driver vm vmm"),
    ("api/types", "basalt-types", ""),
    ("api/port", "basalt-port", "driver model types"),
    ("node/step", "basalt-step", "driver model port runtime storage"),
    ("storage/pools", "basalt-pools", "driver model port runtime shared step storage"),
    ("node/remote", "basalt-remote", "client model pools port runtime step storage types tls"),
    ("storage/backup", "basalt-backup", "model pools port remote runtime storage types"),
    ("migration/transfer", "basalt-transfer", "backup driver model pools runtime step storage raft"),
    ("migration", "basalt-migration", "driver model pools port runtime step storage transfer"),
    ("migration/lxd", "basalt-lxd-migration", "backup model port remote runtime step storage transfer types"),
    ("api/service", "basalt-service", "model port runtime scheduler types"),
    ("api/sftp", "basalt-sftp", "port model"),
    ("api/auth", "basalt-auth", "model port service types"),
    ("api/audit", "basalt-audit", "model port service types"),
    ("api/watch", "basalt-watch", "model port service types"),
    ("api", "basalt-api", "audit auth model port runtime service sftp types watch tls"),
    (
        "node/agent",
        "basalt-agent",
        "driver migration model net ovn pools port runtime scheduler step storage transfer types",
    ),
    ("node/controller", "basalt-controller", "backup migration model ovn runtime scheduler service raft"),
    ("api/client", "basalt-client", "types tls"),
    ("api/cli", "basalt", "types client"),
    ("node", "basaltd", "*"),
    ("tests", "basalt-tests", "facility image layers model vmm tls"),
    ("tests/bench", "basalt-bench", "*"),
    ("tests/sim", "basalt-sim", "*"),
    ("tests/layering", "basalt-layering", "model"),
    ("tests/facility", FOR_TESTS, ""),
    ("tests/image", "basalt-image", ""),
];

/// The tests of every crate may import this one; no program does.
const FOR_TESTS: &str = "basalt-facility";

/// The fixed top level, without hidden files.
const TOP_LEVEL: &[&str] =
    &["Cargo.toml", "node", "raft", "scheduler", "ovn", "migration", "storage", "api", "ansible", "tests", "README.md"];
/// Other names that are allowed there, as are hidden files; `target` is the build directory.
const ALSO_ALLOWED: &[&str] = &["Cargo.lock", "Makefile", "LICENSE", "target"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("tests/ is in the workspace").to_owned()
}

fn cargo_metadata() -> Value {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(program)
        .current_dir(root())
        .args(["metadata", "--format-version", "1", "--locked", "--no-deps"])
        .output()
        .expect("cargo can be run");
    assert!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON")
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The workspace crates by directory, each with its name and the workspace crates that it imports.
fn workspace_crates() -> BTreeMap<String, (String, BTreeSet<String>)> {
    let metadata = cargo_metadata();
    let mut crates = BTreeMap::new();
    for package in list(&metadata, "packages") {
        let directory =
            Path::new(text(package, "manifest_path")).parent().expect("a manifest is in a directory").to_owned();
        let directory =
            directory.strip_prefix(root()).expect("members are in the workspace").to_string_lossy().into_owned();
        let name = text(package, "name").to_owned();
        let imports = list(package, "dependencies")
            .iter()
            .filter(|d| !d["path"].is_null())
            .filter(|d| !(text(d, "kind") == "dev" && text(d, "name") == FOR_TESTS))
            .map(|d| text(d, "name").to_owned())
            .filter(|d| *d != name)
            .collect();
        crates.insert(directory, (name, imports));
    }
    crates
}

#[test]
fn imports_point_down() {
    let table: BTreeMap<&str, (&str, &str)> =
        TABLE.iter().map(|(directory, name, allowed)| (*directory, (*name, *allowed))).collect();
    let mut errors = Vec::new();
    for (directory, (name, imports)) in workspace_crates() {
        let Some((expected, allowed)) = table.get(directory.as_str()) else {
            errors.push(format!("{directory}: not a crate of the architecture"));
            continue;
        };
        if name != *expected {
            errors.push(format!("{directory}: is called {name}, not {expected}"));
        }
        let is_allowed = |import: &str| allowed.split(' ').any(|a| a == "*" || import == format!("basalt-{a}"));
        for import in imports.iter().filter(|import| !is_allowed(import)) {
            errors.push(format!("{name} may not import {import}"));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn every_crate_inherits_the_lints() {
    let mut errors = Vec::new();
    for directory in workspace_crates().keys() {
        let manifest =
            std::fs::read_to_string(root().join(directory).join("Cargo.toml")).expect("a member has a manifest");
        if !manifest.contains("[lints]\nworkspace = true") {
            errors.push(format!("{directory}: does not inherit the lint table"));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn crates_that_need_debug_assertions_have_them() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the workspace has a manifest");
    let needs_them = |file: &PathBuf| {
        let code = code(file);
        let signs = ["debug_assert!", "debug_assert_", "debug_assertions)", "unsafe_code"];
        signs.iter().any(|sign| code.contains(sign))
    };
    for (directory, (name, _)) in workspace_crates() {
        let is_needed =
            name != env!("CARGO_PKG_NAME") && sources(&root().join(directory).join("src")).iter().any(needs_them);
        assert_eq!(manifest.contains(&format!("\n{name}.debug-assertions = true")), is_needed, "{name} in Cargo.toml");
    }
}

/// Clients of the API, which write configuration keys as users' programs do.
const CLIENTS: &[&str] = &["api/cli", "api/client", "tests"];

/// The source files in a directory, without tests.
fn sources(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a directory of the workspace can be listed").flatten();
    let below = |path: PathBuf| match path.file_name().and_then(|name| name.to_str()).unwrap_or_default() {
        "tests" | "tests.rs" | "target" => Vec::new(),
        _ if path.is_dir() => sources(&path),
        name if name.ends_with(".rs") => vec![path],
        _ => Vec::new(),
    };
    entries.flat_map(|entry| below(entry.path())).collect()
}

/// Returns a source file without its tests.
fn code(path: &Path) -> String {
    let text = std::fs::read_to_string(path).expect("a source file can be read");
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned()
}

#[test]
fn the_http_layer_proposes_no_commands() {
    for path in sources(&root().join("api/src")) {
        assert!(!code(&path).contains(".propose("), "{}: move this to api/service", path.display());
    }
}

#[test]
fn configuration_keys_are_literals_only_in_their_tables() {
    let entries = OBJECTS.iter().flat_map(|object| object.keys);
    // A name without a dot may also be an ordinary word.
    let names: BTreeSet<&str> =
        entries.map(|key| key.name.trim_end_matches('*')).filter(|name| name.contains('.')).collect();
    let mut errors = Vec::new();
    for directory in TOP_LEVEL.iter().map(|name| root().join(name)).filter(|path| path.is_dir()) {
        for path in sources(&directory) {
            let file = path.strip_prefix(root()).expect("it is in the workspace").to_string_lossy().into_owned();
            if file.starts_with("raft/schema/src/keys") || CLIENTS.iter().any(|client| file.starts_with(client)) {
                continue;
            }
            let code = code(&path);
            let lines = code.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"));
            let has_key = |line: &str| {
                // Byte strings are names of extended attributes.
                let line = line.replace("b\"", "");
                let parts: Vec<&str> = line.split('"').collect();
                matches!(&parts[..], [_, quoted @ .., _] if quoted.iter().any(|part| names.contains(*part)))
            };
            for (at, line) in lines.filter(|(_, line)| has_key(line)) {
                errors.push(format!("{file}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    assert!(errors.is_empty(), "take the key from basalt_model::keys:\n{}", errors.join("\n"));
}

/// The Makefile selects tests by `--workspace --test NAME`.
#[test]
fn test_programs_have_unique_names() {
    let metadata = cargo_metadata();
    let mut seen = BTreeMap::new();
    for package in list(&metadata, "packages") {
        for target in list(package, "targets") {
            let name = text(target, "name").to_owned();
            let is_test = list(target, "kind").iter().any(|k| k == "test");
            if let Some(other) = is_test.then(|| seen.insert(name.clone(), text(package, "name").to_owned())).flatten()
            {
                panic!("two test programs are called {name}: in {other} and in {}", text(package, "name"));
            }
        }
    }
}

/// Cargo does not discover the files beside a `tests/main.rs`, so one that is not declared there would never run.
#[test]
fn every_test_file_is_part_of_its_program() {
    for directory in workspace_crates().keys().map(|directory| root().join(directory).join("tests")) {
        let Ok(main) = std::fs::read_to_string(directory.join("main.rs")) else { continue };
        for path in std::fs::read_dir(&directory).expect("it has a file").flatten().map(|entry| entry.path()) {
            let module = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".rs")).unwrap_or("main");
            assert!(module == "main" || main.contains(&format!("mod {module};")), "{}: not in main.rs", path.display());
        }
    }
}

#[test]
fn the_top_level_has_no_other_names() {
    let extra: Vec<String> = std::fs::read_dir(root())
        .expect("the workspace can be listed")
        .flatten()
        .filter_map(|e| e.file_name().into_string().ok())
        .filter(|name| {
            !name.starts_with('.') && !TOP_LEVEL.contains(&name.as_str()) && !ALSO_ALLOWED.contains(&name.as_str())
        })
        .collect();
    assert!(extra.is_empty(), "not part of the top level: {extra:?}");
}
