//! The root file system of a container: busybox with a small init, a shell, DHCP on `eth0` and a web server.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};

use crate::archive::{Archive, metadata_with};

/// Debian's package `busybox-static` puts it here.
const BUSYBOX: &str = "/bin/busybox";

#[rustfmt::skip] // a list of words
const APPLETS: &[&str] = &[
    "ash", "cat", "chmod", "chown", "clear", "cp", "cut", "date", "dd", "df", "du", "echo", "env", "false", "free",
    "find", "getty", "grep", "head", "hostname", "httpd", "id", "ifconfig", "ip", "kill", "killall", "less",
    "ln", "ls", "md5sum", "mkdir", "mknod", "more", "mount", "mv", "nc", "nproc", "nslookup", "ping", "poweroff",
    "printf", "ps", "pwd", "reboot", "rm", "rmdir", "route", "sed", "seq", "setsid", "sh", "sha256sum", "sleep",
    "sort", "stat", "stty", "sync", "tail", "tar", "tee", "test", "top", "touch", "tr", "true", "tty", "udhcpc",
    "umount", "uname", "uptime", "vi", "wc", "wget", "whoami", "xargs", "yes",
];

pub(crate) const INIT: &str = include_str!("init.sh");

const INITTAB: &str = "\
::sysinit:/etc/init.d/rcS
::respawn:/bin/sh -c 'exec /sbin/udhcpc -f -i eth0 -s /etc/udhcpc.script -t 10 -T 1 -A 3 -x hostname:$(hostname)'
::respawn:/bin/httpd -f -p 80 -h /var/www
console::respawn:/sbin/getty -L console 115200 vt100
";

const RCS: &str = "\
#!/bin/sh
[ -e /proc/self ] || mount -t proc proc /proc
mount -t tmpfs tmpfs /run 2>/dev/null
[ -s /etc/hostname ] && hostname -F /etc/hostname 2>/dev/null
ip link set lo up
ip link set eth0 up 2>/dev/null
echo \"<h1>$(hostname)</h1>\" > /var/www/index.html
exit 0
";

const UDHCPC: &str = "\
#!/bin/sh
case \"$1\" in
deconfig) ip -4 addr flush dev $interface; ip link set $interface up ;;
bound|renew)
  ip -4 addr flush dev $interface
  ip addr add $ip/${mask:-24} dev $interface
  for r in $router; do ip route add default via $r dev $interface; done
  : > /etc/resolv.conf
  [ -n \"$domain\" ] && echo \"search $domain\" >> /etc/resolv.conf
  for d in $dns; do echo \"nameserver $d\" >> /etc/resolv.conf; done ;;
esac
exit 0
";

/// Writes the busybox image, a unified tar.gz.
///
/// # Errors
/// When busybox is not installed or the file cannot be written.
pub fn busybox(file: &Path) -> Result<()> {
    let mut archive = Archive::create(file)?;
    archive.metadata("Busybox, built on this host")?;
    busybox_into(&mut archive)?;
    archive.finish()
}

/// Writes the busybox image with `templates` (name, content). `rules`, the part of `metadata.yaml` below `templates:`,
/// say which files of the guest they become, and when.
///
/// # Errors
/// When busybox is not installed or the file cannot be written.
pub fn templated(file: &Path, rules: &str, templates: &[(&str, &str)]) -> Result<()> {
    let mut archive = Archive::create(file)?;
    archive.file("metadata.yaml", 0o644, metadata_with("Busybox with templates", rules).as_bytes())?;
    archive.directory("templates", 0o755)?;
    for (name, content) in templates {
        archive.file(&format!("templates/{name}"), 0o644, content.as_bytes())?;
    }
    busybox_into(&mut archive)?;
    archive.finish()
}

fn busybox_into(archive: &mut Archive) -> Result<()> {
    let program = std::fs::read(BUSYBOX).with_context(|| format!("{BUSYBOX} (package busybox-static)"))?;
    for directory in [
        "rootfs",
        "rootfs/bin",
        "rootfs/sbin",
        "rootfs/usr",
        "rootfs/usr/bin",
        "rootfs/etc",
        "rootfs/etc/init.d",
        "rootfs/var",
        "rootfs/var/www",
        "rootfs/dev",
        "rootfs/proc",
        "rootfs/sys",
        "rootfs/run",
        "rootfs/mnt",
    ] {
        archive.directory(directory, 0o755)?;
    }
    archive.directory("rootfs/root", 0o700)?;
    archive.directory("rootfs/tmp", 0o1777)?;
    archive.file("rootfs/bin/busybox", 0o755, &program)?;
    for applet in APPLETS {
        archive.symlink(&format!("rootfs/bin/{applet}"), "busybox")?;
    }
    for applet in ["udhcpc", "getty", "poweroff", "reboot"] {
        archive.symlink(&format!("rootfs/sbin/{applet}"), "../bin/busybox")?;
    }
    archive.file("rootfs/sbin/init", 0o755, INIT.as_bytes())?;
    archive.file("rootfs/etc/inittab", 0o644, INITTAB.as_bytes())?;
    archive.file("rootfs/etc/init.d/rcS", 0o755, RCS.as_bytes())?;
    archive.file("rootfs/etc/udhcpc.script", 0o755, UDHCPC.as_bytes())?;
    archive.file(
        "rootfs/etc/passwd",
        0o644,
        b"root::0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n",
    )?;
    archive.file("rootfs/etc/group", 0o644, b"root:x:0:\nnogroup:x:65534:\n")?;
    archive.file("rootfs/etc/os-release", 0o644, b"NAME=Busybox\nID=busybox\nPRETTY_NAME=\"Busybox\"\n")
}

/// Unpacks the busybox root file system into a directory, for engines that run without Basalt (`make bench`).
///
/// # Errors
/// When it cannot be written.
pub fn busybox_root(directory: &Path) -> Result<()> {
    let packed = directory.with_extension("tar.gz");
    busybox(&packed)?;
    let file = File::open(&packed).context("open the image")?;
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    archive.unpack(directory).context("unpack the image")?;
    std::fs::remove_file(&packed).context("remove the packed image")
}
