//! A full distribution: Debian with systemd, from the host's mirrors.

use std::time::{Duration, Instant};

use basalt_driver::host::find_program;
use basalt_driver::{InstanceDriver, testing};
use basalt_model::InstanceId;
use basalt_runtime::{CommandRunner, HostRunner, Invocation};

use crate::bed::{CLEAN, RootKind, TestBed, guest, launch, sh, text};

/// Installs the host's release of Debian in the directory that is its argument.
const MAKE_ROOT: &str = r#"
. /etc/os-release
apt-get indextargets --format '$(SITE) $(RELEASE)' 'Created-By: Packages' | sort -u |
    grep -E " $VERSION_CODENAME(-updates|-security)?$" |
    sed 's|.*|deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] & main|' >"$1.sources"
mmdebstrap --quiet --mode=root --variant=essential --dpkgopt=force-unsafe-io --include=systemd-sysv,dbus \
    "$VERSION_CODENAME" "$1" - <"$1.sources"
: >"$1/etc/machine-id"
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make deep"]
async fn systemd_boots_and_shuts_down() {
    basalt_facility::require!(find_program("mmdebstrap").is_none().then_some("mmdebstrap is not installed".to_owned()));
    let Some(bed) = TestBed::new() else { return };
    let root = bed.directory.path().join("debian");
    let make = Invocation::new("bash").args(["-euo", "pipefail", "-c", MAKE_ROOT, "bash", root.to_str().unwrap()]);
    HostRunner.run(make.time_limit(Duration::from_secs(480))).await.unwrap();
    let driver = bed.driver();
    for (sort, nesting) in [(RootKind::Mapped, false), (RootKind::Mapped, true), (RootKind::Privileged, false)] {
        let mut guest = guest(InstanceId(uuid::Uuid::new_v4()), root.clone(), sort);
        testing::container(&mut guest).nesting = nesting;
        launch(&driver, &guest).await;
        let wait = "until systemctl is-system-running --wait 2>/dev/null; do s=$(systemctl is-system-running); \
                    case $s in degraded) systemctl --failed; break;; esac; sleep 0.1; done";
        let output = sh(&driver, guest.id, wait).await;
        println!("{sort:?} nesting {nesting}: {}", text(&output));
        assert!(text(&sh(&driver, guest.id, "cat /proc/1/comm").await).contains("systemd"));
        let before = Instant::now();
        driver.stop(guest.id, CLEAN).await.unwrap();
        println!("clean stop {:?}", before.elapsed());
        // At once: systemd may not handle signals yet.
        guest.start_number = 2;
        driver.start(&guest).await.unwrap();
        driver.stop(guest.id, CLEAN).await.unwrap();
        driver.destroy(guest.id).await.unwrap();
    }
}
