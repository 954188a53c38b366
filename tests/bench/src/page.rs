//! The page of current figures. Each part has its place between two comments; all other text is written by hand, and
//! stays as it is.

use std::path::Path;

use anyhow::{Context, Result, bail};

use super::report::Row;

/// Relative to the top of the repository.
pub(super) const PATH: &str = "tests/docs/bench.md";

/// Replaces the table of one part in the file. `run` says how, when and where it was measured.
pub(super) fn write(file: &Path, part: &str, run: &str, rows: &[Row]) -> Result<()> {
    let page = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let merged = merge(&page, part, &section(part, run, rows))?;
    std::fs::write(file, merged).with_context(|| format!("write {}", file.display()))
}

fn section(part: &str, run: &str, rows: &[Row]) -> String {
    let line = |row: &Row| format!("| {} |\n", row.cells().map(|cell| cell.replace('|', "\\|")).join(" | "));
    let rows: String = rows.iter().map(line).collect();
    format!(
        "\n### {part}\n\n{run}\n\n| figure | result | target | verdict | machine |\n|---|---|---|---|---|\n{rows}\n"
    )
}

/// Puts `section` between the comments of the part. A part that has none yet goes to the end.
fn merge(page: &str, part: &str, section: &str) -> Result<String> {
    let begin = format!("<!-- begin {part} -->");
    let end = format!("<!-- end {part} -->");
    let places = |mark: &str| page.match_indices(mark).map(|(at, _)| at).collect::<Vec<_>>();
    match (&places(&begin)[..], &places(&end)[..]) {
        ([], []) => Ok(format!("{}\n\n{begin}\n{section}{end}\n", page.trim_end())),
        (&[from], &[to]) if from < to => Ok(format!("{}{begin}\n{section}{}", &page[..from], &page[to..])),
        // Any guess could delete text that somebody wrote.
        _ => bail!("the page needs {begin} once, and {end} once after it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Verdict;

    const PAGE: &str = "# Speed\n\n<!-- begin raft -->\nold raft\n<!-- end raft -->\n\nWhat was tried.\n\n\
                        <!-- begin front -->\nold front\n<!-- end front -->\n\nWhat is next.\n";

    #[test]
    fn a_part_replaces_its_own_table_only() {
        assert_eq!(merge(PAGE, "raft", "new\n").unwrap(), PAGE.replace("old raft", "new"));
        assert_eq!(merge(PAGE, "front", "new\n").unwrap(), PAGE.replace("old front", "new"));
    }

    #[test]
    fn a_new_part_is_appended_once() {
        let page = merge(PAGE, "soak", "first\n").unwrap();
        assert_eq!(page, format!("{PAGE}\n<!-- begin soak -->\nfirst\n<!-- end soak -->\n"));
        assert_eq!(merge(&page, "soak", "second\n").unwrap(), page.replace("first", "second"));
    }

    #[test]
    fn damaged_comments_are_refused() {
        let begin = "<!-- begin raft -->";
        let end = "<!-- end raft -->";
        for page in [PAGE.replace(end, ""), PAGE.replace(begin, ""), PAGE.repeat(2), format!("{end}\n{begin}\n")] {
            assert!(merge(&page, "raft", "new\n").is_err(), "{page}");
        }
    }

    #[test]
    fn rows_become_a_table_in_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, PAGE).unwrap();
        let figure = "a | b".into();
        let result = "2 ms".into();
        let target = "≤ 1 ms".into();
        let row = Row { figure, result, target, verdict: Some(Verdict::Missed), busy: Some(0.8) };
        write(file.path(), "raft", "Today.", &[row]).unwrap();
        let table = "\n### raft\n\nToday.\n\n| figure | result | target | verdict | machine |\n|---|---|---|---|---|\n\
                     | a \\| b | 2 ms | ≤ 1 ms | MISSED | busy (80 %) |\n";
        assert_eq!(std::fs::read_to_string(&file).unwrap(), PAGE.replace("old raft", table));
    }
}
