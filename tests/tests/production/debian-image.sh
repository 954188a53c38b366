#!/bin/bash
# debian-image.sh FILE: builds the image of a container with Debian 13 and systemd, unless it is newer than this script.
set -euo pipefail
[ ! "$1" -nt "$0" ] || exit 0
work=$(mktemp -d "$1.XXXXXX")
trap 'rm -rf "$work"' EXIT
root=$work/rootfs
"$(dirname "$0")/../../src/vm/sources.sh" trixie |
    mmdebstrap --quiet --mode=root --variant=essential --dpkgopt=force-unsafe-io --include=systemd-sysv,dbus,udev,busybox trixie "$root" -
: >"$root/etc/machine-id"
printf '[Match]\nName=eth0\n[Network]\nDHCP=ipv4\n' >"$root/etc/systemd/network/eth0.network"
SYSTEMD_OFFLINE=1 chroot "$root" systemctl --quiet enable systemd-networkd
# Each file takes an emulated host a while.
rm -rf "${root:?}"/{etc/{hostname,resolv.conf},dev/*,var/{cache,lib/dpkg}/*,usr/bin/perl*,usr/lib/udev/hwdb*,usr/lib/*/{gconv,perl-base}} \
    "${root:?}"/usr/share/{bash-completion,doc,info,locale,man,perl5,zoneinfo,zsh}
printf 'architecture: x86_64\ncreation_date: %s\n' "$EPOCHSECONDS" >"$work/metadata.yaml"
tar --create --numeric-owner --directory "$work" --file "$work/image" metadata.yaml rootfs
mv "$work/image" "$1"
