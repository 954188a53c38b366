# For the scripts beside it: machines with Debian and systemd, as privileged containers. Machine N is called mN, and has the
# address 10.99.0.N on eth0. It finds the packages to test in /srv/debs.
#
# A script runs in namespaces of its own, and gets these variables:
#   DEBS    the folder that node/debian/build.sh has written
#   CACHE   a folder for what stays between runs
#   WORK    an empty folder
set -euo pipefail

if [ -z "${IN_NAMESPACES:-}" ]; then
    "$(dirname "$0")/root.sh" "$CACHE" "$DEBS" "$installed" "$available"
    # The end of the first process ends all others, whatever ends the test.
    IN_NAMESPACES=1 exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
fi

here=$(realpath "$(dirname "$0")")
# Names of control groups, which have no namespace here.
prefix=deploy-$(mktemp -u XXXXXX)
trap 'for folder in "$WORK/$prefix"-*; do lxc-stop -P "$WORK" -n "${folder##*/}" --kill 2>/dev/null || true; done' EXIT
trap 'echo "FAILED: $0, line $LINENO" >&2' ERR
# LXC looks for the bridge in /sys, which shows the network of whoever has mounted it.
mkdir "$WORK/cgroup"
mount --rbind /sys/fs/cgroup "$WORK/cgroup"
mount -t sysfs sysfs /sys
mount --move "$WORK/cgroup" /sys/fs/cgroup
ip link set lo up
ip link add name fabric up type bridge
ip address add 10.99.0.254/24 dev fabric

. "$here/checks.sh"

# on MACHINE COMMAND: runs a line of bash there.
on() {
    lxc-attach -P "$WORK" -n "$prefix-$1" --clear-env -v DEBIAN_FRONTEND=noninteractive -v HOME=/root \
        -v PATH=/usr/local/bin:/usr/sbin:/usr/bin -- bash -euo pipefail -c "$2" </dev/null 2> >(cat >&2) | cat
}

# root_of MACHINE: its files.
root_of() { echo "$WORK/$prefix-$1/root"; }

# create MACHINE [LINE...]: a new machine, in place of an earlier one of that name. The lines are more settings of LXC.
create() {
    local name=$1 root
    root=$(root_of "$1")
    shift
    rm -rf "${root%/*}"
    mkdir "${root%/*}"
    cp -a "$CACHE/root" "$root"
    echo "$name" >"$root/etc/hostname"
    echo "127.0.0.1 localhost $name" >"$root/etc/hosts"
    cat >"${root%/*}/config" <<END
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/nesting.conf
lxc.apparmor.profile = unconfined
# It has no securityfs, and must not replace the profiles of this host.
lxc.mount.entry = /dev/null sys/module/apparmor/parameters/enabled none bind,optional
lxc.rootfs.path = dir:$root
lxc.uts.name = $name
# The hierarchies of the host. On version 1, systemd would assume that cpu and cpuacct are one.
lxc.mount.auto =
lxc.mount.auto = cgroup:rw:force proc:mixed sys:mixed
lxc.tty.max = 0
lxc.signal.halt = SIGRTMIN+4
lxc.cgroup.devices.allow = c 10:200 rwm
lxc.cgroup2.devices.allow = c 10:200 rwm
lxc.mount.entry = /dev/net/tun dev/net/tun none bind,create=file,optional
lxc.mount.entry = $CACHE/mirror srv/mirror none bind,ro
lxc.mount.entry = $DEBS srv/debs none bind,ro
lxc.net.0.type = veth
lxc.net.0.link = fabric
lxc.net.0.veth.pair = $name
lxc.net.0.hwaddr = 02:00:00:00:00:0${name#m}
lxc.net.0.flags = up
lxc.net.0.ipv4.address = 10.99.0.${name#m}/24
lxc.net.0.ipv4.gateway = 10.99.0.254
$(printf '%s\n' "$@")
END
    boot "$name"
}

boot() {
    lxc-start -P "$WORK" -n "$prefix-$1" </dev/null
    eventually on "$1" 'state=$(systemctl is-system-running || true); [ $state = running -o $state = degraded ]'
}

shut_down() { lxc-stop -P "$WORK" -n "$prefix-$1" --nokill --timeout 120; }

cut_power() { lxc-stop -P "$WORK" -n "$prefix-$1" --kill; }
