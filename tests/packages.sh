#!/bin/bash
# The Debian packages that Basalt, its build, its tests and its bench need.
#   tests/packages.sh run build deb ovn vm test bench deep    installs the missing packages of these groups (root)
#   tests/packages.sh --list run ...                          only prints their packages
set -euo pipefail

run="lxc liblxc-common dnsmasq-base netbase nftables iproute2 util-linux procps busybox-static squashfs-tools btrfs-progs rsync"
build="gcc libc6-dev make pkg-config ca-certificates"
deb="build-essential debhelper help2man"
# Not in `run`, as only clusters with OVN networks need them.
ovn="openvswitch-switch ovn-central ovn-host ethtool"
# All QEMU packages must have the same version, and some may already be installed from backports.
qemu=qemu-system-x86
[[ $(dpkg-query -W -f '${Version}' qemu-utils 2>/dev/null) != *~bpo* ]] || qemu=$qemu/backports
# What shows their screens is a package of its own since QEMU 8: Debian 12 has it only beside the QEMU of its backports.
release=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
spice=qemu-system-modules-spice
case $release,$qemu in bookworm,*/backports) spice=$spice/backports ;; bookworm,*) spice= ;; esac
# Its client for Ceph.
rbd=${qemu/system-x86/block-extra}
# Debian 13 and later have a package for what serves folders to them.
folders=$([ "$release" = bookworm ] || echo virtiofsd)
# For virtual machines, and for building their small image. Not in `run` either.
vm="$qemu $spice $folders qemu-utils ovmf genisoimage swtpm swtpm-tools lxd-agent cpio dosfstools e2fsprogs fdisk kmod mtools syslinux syslinux-common xz-utils zstd"
test="$deb $ovn apparmor chromium fonts-dejavu-core mmdebstrap debian-archive-keyring bind9-dnsutils lxcfs lxd lxd-client incus-base/backports libcowsql0/backports libraft0/backports incus-client/backports openssl curl openssh-client strace python3-venv ansible prometheus etcd-server zstd bzip2 libarchive-tools git shellcheck radosgw ceph-mon ceph-osd $rbd"
bench="mmdebstrap debian-archive-keyring ceph-mon ceph-osd $rbd chromium restic etcd-server etcd-client incus-base/backports incus-agent/backports libcowsql0/backports libraft0/backports incus-client/backports"

# For machines with another kernel, an ACME authority, and the usage figures of Ceph.
deep="$qemu systemd pebble ceph-mgr lintian mmdebstrap debian-archive-keyring e2fsprogs busybox-static cpio xz-utils"

# Only tests use zfs-fuse, as nobody maintains it: pools that are on it have to keep working.
[ -e /dev/zfs ] || test="$test zfs-fuse"

list_only=
[ "${1:-}" = --list ] && { list_only=1; shift; }
wanted=
for group in "$@"; do
    case $group in run | build | deb | ovn | vm | test | bench | deep) wanted="$wanted ${!group}" ;; *) echo "no group $group" >&2; exit 2 ;; esac
done
missing=
backports=
for package in $wanted; do
    # The status must be "installed": dpkg also knows packages that were removed but not purged.
    [ "$(dpkg-query -W -f '${db:Status-Status}' "${package%/*}" 2>/dev/null)" = installed ] && continue
    case $package in
        # Only Debian 12 needs backports for these; later releases include them.
        */backports) backports="$backports ${package%/*}" ;;
        *) missing="$missing $package" ;;
    esac
done
[ -n "$list_only" ] && { echo ${wanted//\/backports/}; exit 0; }

# Provides a vsock for guests if the kernel has none. There is no Debian package of it.
crate=
if [[ " $* " == *" vm "* && ! -e /dev/vhost-vsock ]] && ! command -v vhost-device-vsock >/dev/null; then
    crate=vhost-device-vsock@0.4.0
fi
# Serves folders to virtual machines. Debian 12 has it only in its own QEMU, not in that of its backports.
virtiofsd=
if [[ " $* " == *" vm "* && $release,$qemu == bookworm,*/backports ]] && ! command -v virtiofsd >/dev/null; then
    virtiofsd=usr/lib/qemu/virtiofsd
fi
# The test runner, in the version that its configuration requires. Debian 12 has no package of it.
nextest=
if [[ " $* " == *" test "* ]] && ! (cd "$(dirname "$0")" && cargo nextest show-config version) >/dev/null 2>&1; then
    nextest=cargo-nextest@$(sed -n 's/^nextest-version = "\(.*\)"$/\1/p' "$(dirname "$0")/../.config/nextest.toml")
fi
[ -n "$missing$backports$crate$virtiofsd$nextest" ] || exit 0
[ "$(id -u)" = 0 ] || { echo "missing packages, which only root can install:$missing$backports $crate $nextest ${virtiofsd##*/}" >&2; exit 1; }

# Other users must be able to read the source list and run the programs that are installed below.
umask 022

# Keeps the packages from starting services. An existing policy of the machine is not changed.
policy=/usr/sbin/policy-rc.d
if [ ! -e $policy ]; then
    printf '#!/bin/sh\nexit 101\n' >$policy
    chmod 755 $policy
    trap 'rm -f $policy' EXIT
fi

# Adds the backports suite from the mirror that this machine uses for Debian. Does nothing if the mirror is unknown.
add_backports() {
    local suite=$release-backports mirror
    # Not `grep -q`: its early exit can kill apt-cache with SIGPIPE, which fails the pipeline.
    apt-cache policy | grep "$suite" >/dev/null && return
    # Either format of source lists may be missing.
    mirror=$(sed -nE 's|^URIs: *(\S+/debian)/? *$|\1|p; s|^deb (\[[^]]*\] )?(\S+/debian)/? .*|\2|p' \
        $(ls /etc/apt/sources.list /etc/apt/sources.list.d/*.list /etc/apt/sources.list.d/*.sources 2>/dev/null) \
        </dev/null | sed -n 1p)
    [ -n "$mirror" ] || return 0
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" \
        >"/etc/apt/sources.list.d/$suite.list"
}

export DEBIAN_FRONTEND=noninteractive
# On a new machine, automatic upgrades may hold the lock of dpkg for minutes.
apt_install="apt-get -q -y --no-install-recommends -o DPkg::Lock::Timeout=600"
[ -z "$backports" ] || [ "$release" != bookworm ] || add_backports
[ -z "$missing$backports$virtiofsd" ] || apt-get -q update
if [ -n "$missing" ]; then
    echo "installing:$missing"
    $apt_install install $missing
fi
if [ -n "$backports" ]; then
    echo "installing:$backports"
    # With backports as the default, as their dependencies must come from there too.
    suite=$([ "$release" != bookworm ] || echo "-t $release-backports")
    $apt_install $suite install $backports || unavailable=$backports
fi
if [ -n "$virtiofsd" ]; then
    echo "installing: virtiofsd"
    scratch=$(mktemp -d)
    (cd "$scratch" && apt-get -q -o APT::Sandbox::User=root download qemu-system-common/bookworm && dpkg-deb -x ./*.deb .)
    install "$scratch/$virtiofsd" /usr/local/bin
    rm -r "$scratch"
fi
if [ -n "$crate" ]; then
    echo "installing: $crate"
    # Unoptimised, it is built in a fraction of the time, and is still faster than an emulated guest.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=0 cargo install -q --locked --root /usr/local "$crate"
fi
if [ -n "$nextest" ]; then
    echo "installing: $nextest"
    # Unoptimised, it is built in a fraction of the time and is fast enough.
    CARGO_PROFILE_DEV_DEBUG=false cargo install -q --locked --debug --force "$nextest"
fi
[ -z "${unavailable:-}" ] || { echo "not available:$unavailable" >&2; exit 1; }
