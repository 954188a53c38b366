//! Rejects retired words in Rust source and in pages. `node/docs/glossary.md` has the terms to use.

use std::process::Command;

use super::root;

/// Perl-compatible regular expressions, each with its replacement. Stored and wire names keep their spelling, so a word directly
/// after a quotation mark, a backtick, a slash, a hyphen, an underscore, `$` or `&` is allowed.
const RETIRED: &[(&str, &str)] = &[
    ("folders?", "directory"),
    ("vaults?", "backup target"),
    ("shelf|shelves", "object store"),
    ("(old|new) homes?", "source, target"),
    ("live moves?", "live migration"),
    ("whole backups?", "full backup"),
    ("parcels?", "payload"),
    ("departures?", "outgoing migration"),
    ("wish(es)?", "request, options"),
    ("lends?|loans?", "export"),
    ("in force", "applied"),
    ("mend(s|ed)?", "fix"),
    ("doomed", "being deleted"),
    ("anew", "again"),
    ("go(es)? on", "continue"),
    ("told", "reported"),
    ("afar", "remote"),
    ("patience", "timeout"),
];

/// This file, the test suite that must not change between releases, and scripts that running containers still execute.
const EXEMPT: &[&str] = &[
    ":!tests/layering/src/words.rs",
    ":!tests/tests/upgrade*",
    ":!node/lxc/src/reboot.rs",
    ":!node/lxc/src/seccomp.rs",
];

const ALLOWED: &[&str] = &[
    "Ansible Vault",
    // Rows of the table of clients that `tests/tests/pylxd/walk.py` names.
    "exec: user, group, folder",
    "file: folders",
    // Refusals that apply may store: see `raft/schema/src/level.rs`.
    "has no folders of its own",
    "for folders that a container mounts",
    "for folders of the member",
    "from folders of their member",
];

#[test]
fn retired_words_are_not_used() {
    let mut errors = Vec::new();
    for (words, replacement) in RETIRED {
        let pattern = format!(r#"(?<![[:alnum:]"`/_$&-])({words})\b"#);
        let mut grep = Command::new("git");
        grep.current_dir(root()).args(["grep", "-niP", &pattern, "--", "*.rs", "*.md"]).args(EXEMPT);
        let output = grep.output().expect("git can be run");
        assert!(output.stderr.is_empty(), "git grep: {}", String::from_utf8_lossy(&output.stderr));
        let found = String::from_utf8_lossy(&output.stdout);
        let lines = found.lines().filter(|line| !ALLOWED.iter().any(|allowed| line.contains(allowed)));
        errors.extend(lines.map(|line| format!("write {replacement:?}: {line}")));
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
