use basalt_driver::host::find_program;
use basalt_driver::{IdMap, LowLevelSettings, RootFs, Syscalls};
use basalt_runtime::{Answer, HostRunner, ScriptedRunner};

use super::*;

fn ordinary() -> Container {
    Container {
        root: RootFs { path: "/root".into(), on_disk_id_map: None },
        id_map: Some(IdMap { base: 1_000_000, size: 65536 }),
        privileged: false,
        nesting: false,
        environment: Default::default(),
        low_level: LowLevelSettings::default(),
        raw_lxc: None,
    }
}

#[test]
fn only_ordinary_containers_share_a_profile() {
    let values = |support: Support, container: Container| {
        support.settings(&container).iter().map(|(_, value)| *value).collect::<Vec<_>>().join("|")
    };
    assert_eq!(values(Support::None, ordinary()), "");
    assert_eq!(values(Support::WithSharedProfile, ordinary()), SHARED_PROFILE_NAME);
    let generated = "generated|1|deny network vsock,";
    assert_eq!(values(Support::GeneratedProfilesOnly, ordinary()), generated);
    let rules = LowLevelSettings { raw_apparmor: Some("\n  deny /x r,\n".into()), ..LowLevelSettings::default() };
    let syscalls = Syscalls::Deny { includes_default_list: false, extra_rules: String::new() };
    for (container, expected) in [
        (Container { nesting: true, ..ordinary() }, generated),
        (Container { raw_lxc: Some("lxc.apparmor.raw = deny /x r,".into()), ..ordinary() }, generated),
        (Container { privileged: true, id_map: None, ..ordinary() }, "generated|deny network vsock,"),
        (Container { low_level: rules, ..ordinary() }, "generated|1|deny network vsock,|deny /x r,"),
        (
            Container { low_level: LowLevelSettings { syscalls, ..LowLevelSettings::default() }, ..ordinary() },
            "generated|1",
        ),
    ] {
        assert_eq!(values(Support::WithSharedProfile, container), expected);
    }
}

#[tokio::test]
async fn the_profile_is_compiled_once_unless_it_is_no_longer_enforced() {
    let list = tempfile::NamedTempFile::new().unwrap();
    let runner = ScriptedRunner::new();
    let loader = Loader { loaded_profiles_path: list.path().to_owned(), ..Loader::new() };
    runner.on_prefix(&["apparmor_parser"], Answer::fail(1, "Permission denied"));
    runner.on_prefix(&["apparmor_parser"], Answer::ok(""));
    // As an earlier release may have left it.
    std::fs::write(list.path(), format!("{SHARED_PROFILE_NAME} (enforce)\n")).unwrap();
    let refused = loader.ensure_loaded(&runner).await.unwrap_err().to_string();
    assert!(refused.contains("Permission denied; check that securityfs is mounted"), "{refused}");
    for (mode, runs) in [("enforce", 2), ("enforce", 2), ("complain", 3)] {
        std::fs::write(list.path(), format!("other (enforce)\n{SHARED_PROFILE_NAME} ({mode})\n")).unwrap();
        loader.ensure_loaded(&runner).await.unwrap();
        assert_eq!(runner.calls().len(), runs, "{mode}");
    }
}

/// The parser needs no AppArmor in the kernel for this.
#[tokio::test]
async fn the_profile_compiles_and_has_the_denials_of_lxc() {
    basalt_facility::require!(
        find_program("apparmor_parser").is_none().then(|| "apparmor is not installed".to_owned())
    );
    assert_eq!(Support::detect_given_parser(), Support::WithSharedProfile);
    HostRunner.run(load_profile_command().arg("--skip-kernel-load")).await.unwrap();
    let print = async |what: &str| {
        let parser = Invocation::new("apparmor_parser").args(["--skip-kernel-load", "--skip-cache", what]);
        HostRunner.run(parser.stdin(SHARED_PROFILE_TEXT)).await.unwrap().stdout_text()
    };
    assert_eq!(print("--names").await.trim(), SHARED_PROFILE_NAME);
    let rules = print("--preprocess").await;
    for rule in [DENY_VSOCK_RULE, "deny @{PROC}/sysrq-trigger ", "deny /proc/sys/", "deny /sys/kernel/security/** r"] {
        assert!(rules.contains(rule), "{rule}");
    }
    assert!(!rules.contains("change_profile"));
}
