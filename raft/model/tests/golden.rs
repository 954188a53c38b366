//! The encoding of every command, pinned: what one version wrote into the log, the next must read.
//!
//! Each sample is written down as JSON, encoded as named MessagePack (as `basalt-raft` does) and compared with a golden
//! file per family. A golden file may only grow: `UPDATE_GOLDEN=1` rewrites them, and the diff must show additions only,
//! unless nothing was released yet.

#![allow(clippy::unwrap_used)]

mod samples;
mod variants;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

use basalt_model::Command;

use samples::samples;
use variants::{VARIANTS, label};

fn file(family: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(format!("{family}.txt"))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn every_variant_has_a_sample() {
    let labels: BTreeSet<_> = samples().iter().map(label).collect();
    for (family, count) in VARIANTS {
        assert_eq!(labels.iter().filter(|(f, _)| *f == family).count(), count, "{family}");
    }
}

#[test]
fn encodings_are_what_they_were() {
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    for (family, _) in VARIANTS {
        let samples: Vec<Command> = samples().into_iter().filter(|c| label(c).0 == family).collect();
        let lines: Vec<String> = samples
            .iter()
            .map(|sample| format!("{} {}", label(sample).1, hex(&rmp_serde::to_vec_named(sample).unwrap())))
            .collect();
        let path = file(family);
        if update {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, lines.join("\n") + "\n").unwrap();
        }
        let golden = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let golden: Vec<&str> = golden.lines().collect();
        assert_eq!(golden.len(), lines.len(), "{family}: run with UPDATE_GOLDEN=1 and look at the difference");
        for ((golden, line), sample) in golden.iter().zip(&lines).zip(&samples) {
            assert_eq!(
                golden, line,
                "{family}: the encoding changed; UPDATE_GOLDEN=1 only if nobody has written it yet"
            );
            let bytes = unhex(golden.split_once(' ').unwrap().1);
            assert_eq!(&Command::decode(&bytes).unwrap(), sample);
        }
    }
}
