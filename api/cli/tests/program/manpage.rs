//! Manual pages.

use crate::server::Running;

#[test]
fn each_command_has_a_page_with_its_options() {
    let running = Running::start(true);
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("man1");
    assert_eq!(running.run(&["manpage", directory.to_str().unwrap()]).status.code(), Some(0));
    let page = |name: &str| std::fs::read_to_string(directory.join(name)).unwrap();
    assert!(page("basalt.1").contains(r"basalt\-cluster(1)"));
    assert!(page("basalt-cluster-evacuate.1").contains(r"\-\-action"));
    assert!(!directory.join("basalt-manpage.1").exists());
}
