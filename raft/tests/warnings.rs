//! The manual describes every type of warning.

const SOURCE: &str = include_str!("../model/src/warning.rs");
const MANUAL: &str = include_str!("../../node/docs/warnings.md");

#[test]
fn the_manual_has_each_type_of_warning() {
    // `Kind` has no list of its variants, so the names are taken from the source of `Kind::as_str`.
    let (_, rest) = SOURCE.split_once("pub fn as_str(").expect("the function exists");
    let (function, _) = rest.split_once("\n    }\n").expect("the function ends");
    let mut names: Vec<&str> = function.split('"').skip(1).step_by(2).collect();
    let first_cell = |line: &'static str| line.strip_prefix("| `")?.split('`').next();
    let mut described: Vec<&str> = MANUAL.lines().filter_map(first_cell).collect();
    names.sort_unstable();
    described.sort_unstable();
    assert!(names.contains(&"Offline cluster member"), "{names:?}");
    assert_eq!(names, described, "node/docs/warnings.md needs a row for each type of warning");
}
