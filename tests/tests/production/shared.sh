# shellcheck shell=bash disable=SC2016,SC2154
# Shared pools, and containers that flush records to them, for the scripts beside it.

is_usable() { on "$1" "basalt storage info $2 --target $1"; }
holds_nothing() { on "$1" '[ -z "$(find /var/lib/basalt/storage-pools/*/records -type f)" ]'; }
is_closed() { on "$1" '! pgrep -f "qemu-storage-daemo[n]" && [ -z "$(find /dev -maxdepth 1 -name "rbd*" -type b)" ]'; }

# h3 is the file server and the third voter, and runs no guests. It must be installed.
serve_nfs() {
    local host
    join_cluster h3
    on h3 'zfs create -o mountpoint=/export "$(zpool list -H -o name | head -n 1)/nfs"
        printf "[nfsd]\nlease-time=20\ngrace-time=20\n" >/etc/nfs.conf.d/basalt.conf
        echo "/export 10.99.0.0/24(rw,sync,no_root_squash,no_subtree_check)" >/etc/exports
        systemctl start nfs-server; basalt -q cluster evacuate h3'
    for host in h1 h2 h3; do
        on $host 'mkdir /srv/nfs; echo "10.99.0.3:/export /srv/nfs nfs vers=4.2,hard,lookupcache=none" >>/etc/fstab
            systemctl daemon-reload; mount /srv/nfs'
    done
}

# serve_ceph HOST...: Ceph runs outside the emulated hosts.
serve_ceph() {
    local host keyring
    export CEPH_CONF=$WORK/ceph/ceph.conf
    mkdir "$WORK/ceph"
    bash "$here/../../facility/src/ceph/run.sh" "$WORK/ceph" 10.99.0.254:3300 basalt >"$WORK/ceph/output" 2>&1 &
    eventually test -e "$WORK/ceph/ready"
    ceph osd pool create basalt 4 2>/dev/null
    rbd pool init basalt
    keyring=$(ceph auth get client.basalt 2>/dev/null)
    for host; do
        on "$host" "umask 077; echo ${keyring@Q} >/etc/ceph/ceph.client.basalt.keyring
            printf '[global]\nmon host = v2:10.99.0.254:3300\n' >/etc/ceph/ceph.conf"
    done
}

# flush_records INSTANCE FILE...: like write_records, and lists each flushed record in /dev/flushed. A record names its boot,
# so that one which is lost cannot be written again.
flush_records() {
    inside "$1" "cat >/root/records <<'END'
read -r run </proc/sys/kernel/random/uuid
while sleep 1; do
    for file in ${*:2}; do
        record=\"\$((\$(wc -l <\$file) + 1)) \$run\"
        echo \$record >>\$file && busybox sync \$file && echo \$file \$record >>/dev/flushed || exit
    done
done
END
        touch ${*:2}; echo '::respawn:/bin/sh /root/records' >>/etc/inittab; busybox sync -f ${*:2}; kill -HUP 1"
}

# flushes_on INSTANCE HOST: prints how many records it has flushed since its start.
flushes_on() {
    on "$2" "[ \"\$(basalt list '^$1\$' -f csv -c sL)\" = RUNNING,$2 ]; basalt exec $1 -- busybox grep -c . /dev/flushed"
}

# follow INSTANCE HOST: from now on, $WORK/INSTANCE.flushed gets each record as soon as it is flushed.
follow() {
    local pid
    pid=$(pid_of "$2" "$1")
    rm -f "$WORK/$1.flushed"
    { on "$2" "tail -n 2 -f --pid=$pid /proc/$pid/root/dev/flushed" || true; } >"$WORK/$1.flushed" &
    interval=0.2 eventually test -s "$WORK/$1.flushed"
}

# has_flushed INSTANCE HOST: the last followed records are in the storage, and none before them is missing.
has_flushed() {
    local file record
    eventually flushes_on "$1" "$2"
    on "$2" 'echo 1 >/proc/sys/vm/drop_caches'
    while read -r file record; do
        via=$2 inside "$1" "busybox grep -qx '$record' $file; busybox awk 'NR != \$1 { exit 1 }' $file" ||
            fail "record $record of $file in $1 was flushed, and it or an earlier one is lost"
    done < <(tac "$WORK/$1.flushed" | awk '!seen[$1]++')
}

check_nfs_images() {
    on h3 'for image in /export/basalt/images/vol.*; do e2fsck -fn "$image" >/root/fsck 2>&1 || { cat /root/fsck; exit 1; }; done'
}

check_ceph_images() {
    local image images
    images=$(rbd ls basalt | grep '^vol\.')
    for image in $images; do
        rbd export --no-progress "basalt/$image" "$WORK/image"
        e2fsck -fn "$WORK/image" >"$WORK/fsck" 2>&1 || fail "$image: $(cat "$WORK/fsck")"
        rm "$WORK/image"
    done
}
