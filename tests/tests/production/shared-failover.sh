# shellcheck shell=bash disable=SC1091,SC2016,SC2154
# A host fails while two containers flush records: `mapped` on `rbd map`, and `mounted` on NFS. The arguments name the faults.
. "$here/shared.sh"

both_are_online() { [ "$(on h3 'basalt cluster list -f csv' | grep -c ,ONLINE,)" = 2 ]; }

# each FUNCTION HOST: calls it for both containers at once.
each() {
    "$1" mounted "$2" &
    local other=$!
    "$1" mapped "$2"
    wait $other
}

# Its agent and guard wake up last, so only the storage can refuse the writes of its guests.
suspend() { on "$1" 'pkill -STOP -x basaltd; pkill -STOP -f "exe guar[d]"'; echo stop >"$WORK/$1.in"; }
recover_from_suspend() {
    echo cont >"$WORK/$1.in"
    disconnect "$1"
    eventually on "$1" true
    on "$1" 'date --set=@'"$EPOCHREALTIME"' >/dev/null; mounts=$(findmnt -rno TARGET -t ext4 | sed -n /storage-pools/p)
        [ "$(wc -l <<<"$mounts")" = 2 ] || { echo "its mounts: $mounts"; exit 1; }
        for mount in $mounts; do if echo late | dd of=$mount/late conv=fsync 2>/dev/null; then exit 1; fi; done
        pkill -CONT -f "exe guar[d]"; pkill -CONT -x basaltd' || fail "$1 has written after it woke up, or has lost a mount"
}
cut_link() { ip link set "$1" nomaster; }
recover_from_cut_link() { ip link set "$1" master fabric; disconnect "$1"; }
# The file server keeps its locks, so the host has to release them itself.
leave_cluster() { on "$1" 'nft "add table inet cut; add chain inet cut in { type filter hook input priority 0; }
    add rule inet cut in iifname eth0 tcp dport 8443-8444 drop; add rule inet cut in iifname eth0 tcp sport 8443-8444 drop"'; }
recover_from_leave_cluster() { on "$1" 'nft delete table inet cut'; }
recover_from_cut_power() { power_on "$1"; }

step "h3 exports a ZFS dataset, and Ceph starts"
install_host h3
serve_nfs
serve_ceph h1 h2 h3
on h1 'basalt -q storage create nfs shared source=/srv/nfs; basalt -q storage create ceph ceph source=basalt ceph.user.name=basalt
    basalt config set cluster.offline_threshold=30'

step "two containers flush records"
launch() {
    local -A pools=([mapped]=ceph [mounted]=nfs)
    eventually is_usable "$2" "${pools[$1]}"
    on "$2" "basalt -q launch busybox $1 --target $2 --storage ${pools[$1]} -d root,size=64MiB -c replication.failover=true"
    flush_records "$1" /root/log
    eventually flushes_on "$1" "$2"
}
each launch h1

old=h1 new=h2 round=0
for fault in "${@:2}"; do
    eventually on "$old" 'pgrep -f "exe guar[d]"'
    on "$old" 'findmnt -rno SOURCE -t ext4' | grep -q ^/dev/rbd || fail "$old has not mapped the image"
    each follow "$old"
    step "fault $((++round)): $fault $old"
    $fault "$old"
    each has_flushed "$new"
    step "both run on $new"
    each follow "$new"
    "recover_from_$fault" "$old"
    eventually holds_nothing "$old"
    eventually both_are_online
    eventually is_usable "$old" nfs
    eventually is_usable "$old" ceph
    each has_flushed "$new"
    read -r old new <<<"$new $old"
done

step "their file systems are intact"
on h1 'basalt config set cluster.offline_threshold=300; basalt -q stop --force mapped mounted'
eventually is_closed "$old"
check_nfs_images
check_ceph_images
