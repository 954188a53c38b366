//! System calls that a guest may not make.

use std::os::unix::fs::PermissionsExt;

use basalt_driver::{InstanceDriver, Syscalls, testing};
use basalt_lxc::LxcDriver;
use basalt_model::InstanceId;
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use nix::libc;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};

use crate::bed::{FORCE, RootKind, TestBed, launch, sh, text};
use crate::reboot::reboot;

/// A 32-bit program that exits with code 7: the head of the file, its only segment, and the code.
const HEAD: [u32; 13] = [0x464c_457f, 0x0001_0101, 0, 0, 0x0003_0002, 1, 0x0804_8054, 52, 0, 0, 0x0020_0034, 1, 0];
const SEGMENT: [u32; 8] = [1, 0, 0x0804_8000, 0x0804_8000, 96, 96, 5, 4096];
const CODE: [u32; 3] = [0x0000_01b8, 0x0007_bb00, 0x80cd_0000];

/// Its exit codes as a child of the guest's init, and of a command that enters the guest.
async fn codes(driver: &LxcDriver, id: InstanceId) -> String {
    let script = "until [ -s /dev/code ]; do sleep 0.1; done; /bin/old; echo $? | cat /dev/code -; busybox uname -m";
    text(&sh(driver, id, script).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn those_of_other_architectures_can_be_denied() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    // Without AppArmor, the default rules deny these calls, too.
    testing::container(&mut guest).low_level.syscalls =
        Syscalls::Deny { includes_default_list: false, extra_rules: String::new() };
    let root = guest.container().unwrap().root.path.clone();
    let program: Vec<u8> = HEAD.iter().chain(&SEGMENT).chain(&CODE).flat_map(|word| word.to_le_bytes()).collect();
    std::fs::write(root.join("bin/old"), program).unwrap();
    std::fs::set_permissions(root.join("bin/old"), PermissionsExt::from_mode(0o755)).unwrap();
    let boot = "::sysinit:/bin/sh -c '/bin/old; echo $? > /dev/code'\n::once:/bin/sleep 100000\n";
    std::fs::write(root.join("etc/inittab"), boot).unwrap();
    launch(&driver, &guest).await;
    let allowed = "7\n7\nx86_64";
    let denied = "159\n159\nx86_64";
    if codes(&driver, guest.id).await != allowed {
        driver.destroy(guest.id).await.unwrap();
        return basalt_facility::skip("lxc_host", "the kernel runs no 32-bit programs");
    }
    // Changed while the guest runs, for its next start from inside.
    for (deny_compat, expected) in [(true, denied), (false, allowed), (true, denied)] {
        testing::container(&mut guest).low_level.denies_compat_syscalls = deny_compat;
        guest.generation = guest.generation.next();
        driver.prepare(&guest).await.unwrap();
        reboot(&driver, guest.id).await;
        assert_eq!(codes(&driver, guest.id).await, expected, "deny_compat={deny_compat}");
    }
    driver.stop(guest.id, FORCE).await.unwrap();
    guest.start_number = 2;
    driver.start(&guest).await.unwrap();
    assert_eq!(codes(&driver, guest.id).await, denied);
    driver.destroy(guest.id).await.unwrap();
}

/// Gives this thread, and all that it starts, a filter like `SystemCallFilter=` of the packaged unit.
#[expect(unsafe_code, reason = "seccompiler also sets no_new_privs, under which AppArmor refuses to change profiles")]
fn inherit_filter() {
    let rules = [(libc::SYS_kexec_load, Vec::new())].into();
    let denied = SeccompAction::Errno(1);
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, denied, TargetArch::x86_64).unwrap();
    let mut code = BpfProgram::try_from(filter).unwrap();
    let program = libc::sock_fprog { len: code.len().try_into().unwrap(), filter: code.as_mut_ptr().cast() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel only reads the instructions, which have its layout and outlive the call.
    assert_eq!(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }, 0);
}

/// By default, LXC silently loads no profile into a process that has a filter.
#[tokio::test]
async fn the_profile_holds_if_the_agent_has_a_filter_of_its_own() {
    let Some(bed) = TestBed::new() else { return };
    inherit_filter();
    let driver = bed.driver();
    for kind in [RootKind::Privileged, RootKind::Mapped] {
        let mut guest = bed.guest(kind);
        let more = "mknod errno 38\nmknodat errno 38\n".to_owned();
        testing::container(&mut guest).low_level.syscalls =
            Syscalls::Deny { includes_default_list: true, extra_rules: more };
        let attempt = "busybox mkfifo /dev/fifo-$$ 2>&1";
        let boot = format!("::sysinit:/bin/sh -c '({attempt}; echo) > /dev/told'\n::once:/bin/sleep 100000\n");
        std::fs::write(guest.container().unwrap().root.path.join("etc/inittab"), boot).unwrap();
        launch(&driver, &guest).await;
        // Once as a child of the guest's init, and once in a command that enters the guest.
        let script = format!("until [ -s /dev/told ]; do sleep 0.1; done; cat /dev/told; {attempt}");
        let reported = text(&sh(&driver, guest.id, &script).await);
        driver.destroy(guest.id).await.unwrap();
        assert_eq!(reported.matches("Function not implemented").count(), 2, "{kind:?}: {reported}");
    }
}

/// Prints the error of creating a socket of the families vsock, vsock with a high bit set, IPv4 and Unix. With an
/// argument, succeeds if it can create a ring (`ring`), or a vsock socket by the 32-bit call `socket` or `socketcall`.
const SOCKETS: &str = r#"
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
static int call32(long number, long first, long second) {
    int result;
    asm volatile("int $0x80" : "=a"(result) : "a"(number), "b"(first), "c"(second), "d"(0) : "memory");
    return result;
}
int main(int count, char **words) {
    static int arguments[] = {40, 1, 0}, parameters[30];
    if (count > 1 && !strcmp(words[1], "ring")) return syscall(SYS_io_uring_setup, 1, parameters) < 0;
    if (count > 1 && !strcmp(words[1], "socket")) return call32(359, 40, 1) < 0;
    if (count > 1) return call32(102, 1, (long)arguments) < 0;
    long families[] = {40, 40 + (1L << 32), 2, 1};
    for (int i = 0; i < 4; i++) printf("%d ", syscall(SYS_socket, families[i], 1, 0) < 0 ? errno : 0);
}"#;

#[tokio::test]
async fn a_guest_has_no_vsock() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    let program = guest.container().unwrap().root.path.join("bin/sockets");
    let compile = Invocation::new("cc").args(["-static", "-x", "c", "-", "-o", program.to_str().unwrap()]);
    HostRunner.run(compile.stdin(SOCKETS)).await.unwrap();
    std::fs::set_permissions(program, PermissionsExt::from_mode(0o755)).unwrap();
    launch(&driver, &guest).await;
    let errors = text(&sh(&driver, guest.id, "/bin/sockets").await);
    let script = "for way in socket socketcall ring; do /bin/sockets $way && echo $way; done";
    let open_ways = text(&sh(&driver, guest.id, script).await);
    driver.destroy(guest.id).await.unwrap();
    assert_eq!(errors, "1 1 0 0");
    // AppArmor checks the sockets of a ring, so that can stay.
    let has_apparmor = driver.probe().await.features["apparmor"];
    assert_eq!(open_ways, if has_apparmor { "ring" } else { "" });
}
