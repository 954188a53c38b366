//! The table of limits in the manual has the numbers of the program.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use basalt_raft::Options;

/// Where a limit is defined, its definition, and how the manual shows it.
const LIMITS: [(&str, &str, &str); 9] = [
    ("api/src/body.rs", "MAX_JSON_BYTES: usize = 1 << 20;", "| JSON body of a request | 1 MiB,"),
    ("api/src/body.rs", "BODY_TIMEOUT: Duration = Duration::from_secs(30);", "within 30 s;"),
    ("raft/src/store/log.rs", "MAX_COMMAND_BYTES: usize = 1 << 20;", "as the cluster stores it | 1 MiB |"),
    ("api/port/src/parts.rs", "MAX_TEMPLATE_SIZE: usize = 1 << 20;", "| template for a file in a guest | 1 MiB |"),
    ("api/src/serve.rs", "max_header_bytes: 64 * 1024,", "| head of a request | 64 KiB |"),
    ("api/src/serve.rs", "max_connections: 4096,", "| connections to one port | 4096,"),
    ("api/src/serve.rs", "usize::try_from(max_open_files / 4)", "a quarter of `LimitNOFILE`"),
    ("api/src/stream/exec/record.rs", "MAX_BYTES: usize = 4 << 20;", "4 MiB for each stream"),
    ("api/src/stream/exec/record.rs", "MAX_STREAMS: usize = 64;", "64 streams"),
];

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    std::fs::read_to_string(root.join(path)).unwrap()
}

#[test]
fn the_manual_has_the_present_limits() {
    let manual = read("node/docs/limits.md");
    for (source, definition, shown) in LIMITS {
        assert!(read(source).contains(definition), "{source} has changed: adapt node/docs/limits.md and this test");
        assert!(manual.contains(shown), "node/docs/limits.md lacks {shown:?}");
    }
    let log = Options::new("raft", "identity");
    let mib = |bytes: u64| bytes >> 20;
    for shown in [
        format!("at {} MiB or {} changes", mib(log.snapshot_bytes), log.snapshot_entries),
        format!("{} MiB or {} changes stay", mib(log.keep_bytes), log.keep_entries),
        format!(
            "at {} MiB, changes wait, and get a 503 after {} s",
            mib(log.snapshot_bytes * 4),
            log.leader_wait.as_secs()
        ),
    ] {
        assert!(manual.contains(&shown), "node/docs/limits.md lacks {shown:?}");
    }
}
