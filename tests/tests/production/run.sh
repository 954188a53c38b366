#!/bin/bash
# Runs one of the scripts beside it on a cluster of two emulated hosts, h1 and h2. They resume from a saved state, which is
# made again when the programs or the packaging change.
#
#   run.sh SCRIPT [ARGUMENT...], with these variables:
#   IMAGE               the directory that src/vm/image.sh has written
#   KERNEL_ARGUMENTS
#   PROGRAMS, CONSOLE   what goes into the packages
#   WORK                an empty directory
# shellcheck disable=SC1090,SC1091,SC2153
set -Eeuo pipefail
here=$(realpath "$(dirname "$0")")
packaging=$here/../../../node/debian
state=$IMAGE/state
. "$here/hosts.sh"

# The disk that hosts have in /job.
make_job_disk() {
    local files=$WORK/files
    DPKG_DEB_COMPRESSOR_TYPE=none "$packaging/build.sh" "$PROGRAMS" "$CONSOLE" "$files" >"$WORK/build" 2>&1 || fail "$(cat "$WORK/build")"
    "$PROGRAMS/basalt-image" "$files/busybox.tar.gz"
    "$PROGRAMS/basalt-image" --vm "$files/tiny.tar.gz"
    # Decompression is slow in an emulator.
    gunzip "$files"/*.gz
    "$here/debian-image.sh" "$IMAGE/../debian.tar"
    cp "$IMAGE/../debian.tar" "$files"
    cc -static -o "$files/vsock" "$here/vsock.c"
    mkfs.ext4 -q -O ^has_journal -d "$files" "$state/job" 1G >/dev/null
}

if [ -z "${STATE_KEY:-}" ]; then
    STATE_KEY=$(find "$IMAGE/key" "$PROGRAMS"/basalt{,d,-vmm,-image} "$packaging" "$here"/{run.sh,hosts.sh,debian-image.sh,vsock.c} \
        -type f -exec cat {} + | cksum)$KERNEL_ARGUMENTS
    if [ "$(cat "$state/key" 2>/dev/null)" != "$STATE_KEY" ]; then
        step "building the packages and the images of guests"
        rm -rf "$state"
        mkdir "$state"
        make_job_disk
    fi
    # The end of the first process ends all others, whatever ends the test.
    STATE_KEY=$STATE_KEY exec unshare --net --mount --propagation slave --pid --fork --kill-child --mount-proc "$0" "$@"
fi

report() {
    local host
    for host in h1 h2; do
        grep -hv 'TCG does' "$WORK/$host".{qemu,console} | tail || true
        on $host 'journalctl -o cat -n 20 -t basaltd; dmesg | grep DENIED | tail -n 10' || true
    done
    if [ -n "${BASALT_TESTBED_KEEP:-}" ]; then
        echo "The hosts run until $WORK/keep is deleted: ssh -S $WORK/h1.ssh h1"
        touch "$WORK/keep"
        while [ -e "$WORK/keep" ]; do sleep 1; done
    fi
}
trap '[ $? = 0 ] || report' EXIT
trap 'echo "FAILED: ${BASH_SOURCE[*]##*/}, lines $LINENO ${BASH_LINENO[*]}" >&2' ERR
ip link set lo up
ip link add name fabric up type bridge
ip address add 10.99.0.254/24 dev fabric
for host in h1 h2 h3; do
    ip tuntap add $host mode tap
    ip link set $host master fabric up
done

if [ ! -e "$state/key" ]; then
    step "two hosts boot and install the packages"
    on_both install_host
    step "they form a cluster"
    on h1 'basalt -q init --auto --name h1 --address 10.99.0.1:8443
        basalt config set cluster.images_minimal_replica=1 cluster.offline_threshold=300
        basalt -q image import /job/busybox.tar --alias busybox'
    join_cluster h2
    on_both save
    echo "$STATE_KEY" >"$state/key"
fi
step "the hosts resume"
on_both resume
. "$here/workloads.sh"
. "$here/$1"
step "passed"
