//! Remotes and projects that the program remembers.

use crate::server::{Running, text};

#[test]
fn names_may_have_a_remote() {
    let running = Running::start(true);
    assert_eq!(text(&running.run(&["list", "local:w", "-f", "csv", "-c", "n"]).stdout), "web\n");
    let unknown = running.run(&["list", "prod:"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert_eq!(text(&unknown.stderr), "Error: there is no remote \"prod\": see `basalt remote list`\n");
}

#[test]
fn a_project_can_be_the_default_on_this_host() {
    let running = Running::start(true);
    assert_eq!(running.run(&["project", "switch", "lab"]).status.code(), Some(0));
    assert_eq!(text(&running.run(&["project", "get-current"]).stdout), "lab\n");
    assert_eq!(text(&running.run(&["remote", "get-default"]).stdout), "local\n");
    running.run(&["list"]);
    assert_eq!(running.requests().pop().unwrap().1, "/1.0/instances?recursion=2&project=lab");
    running.run(&["list", "--project", "default"]);
    assert_eq!(running.requests().pop().unwrap().1, "/1.0/instances?recursion=2&project=default");
    // The choice ends with the project.
    assert_eq!(running.run(&["project", "delete", "lab", "--force"]).status.code(), Some(0));
    assert!(running.requests().iter().any(|(method, path, _)| method == "DELETE" && path.contains("force=1")));
    running.run(&["list"]);
    assert_eq!(running.requests().pop().unwrap().1, "/1.0/instances?recursion=2");
}
