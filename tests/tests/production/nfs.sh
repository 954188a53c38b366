# shellcheck shell=bash disable=SC2016
# A pool on NFS. h3 is the server and the third voter, and runs no guests. FAILOVERS sets the number of rounds.

install_host h3 &
third=$!

is_reported() { on h3 'basalt storage info nfs --target h1; basalt warning list' 2>&1 | grep -- "$1"; }
is_usable() { on "$1" "basalt storage info nfs --target $1"; }
holds_nothing() { on "$1" '[ -z "$(ls /var/lib/basalt/storage-pools/nfs/records)" ]'; }
all_are_online() { [ "$(on h3 'basalt cluster list -f csv' | grep -ci offline)" = 0 ]; }
counts_on() { [ "$(on h3 'basalt list ^db$ -f csv -c sL')" = "RUNNING,$1" ] && via=$1 inside db 'cat /dev/flushed'; }

step "h3 exports a ZFS dataset"
wait $third
join_cluster h3
on h3 'zfs create -o mountpoint=/export "$(zpool list -H -o name | head -n 1)/nfs"
    printf "[nfsd]\nlease-time=20\ngrace-time=20\n" >/etc/nfs.conf.d/basalt.conf
    echo "/export 10.99.0.0/24(rw,sync,no_root_squash,no_subtree_check)" >/etc/exports
    systemctl start nfs-server; basalt -q cluster evacuate h3'

step "an unsafe mount is refused"
for host in h1 h2 h3; do
    on $host 'mkdir /srv/nfs; echo "10.99.0.3:/export /srv/nfs nfs vers=4.2,hard,lookupcache=none" >>/etc/fstab; systemctl daemon-reload'
done
on h2 'mount /srv/nfs'
on h3 'mount /srv/nfs'
on h1 'mount -t nfs -o vers=4.2,soft 10.99.0.3:/export /srv/nfs'
has "$(on h1 'basalt storage create nfs shared source=/srv/nfs' 2>&1 || true)" 'is mounted with soft'
on h1 'umount /srv/nfs; mount /srv/nfs; basalt storage show nfs || basalt storage create nfs shared source=/srv/nfs'
eventually is_usable h1

step "a container with a volume moves"
on h1 'basalt -q launch busybox db --target h1 --storage nfs -d root,size=256MiB
    basalt -q storage volume create nfs data size=32MiB; basalt -q storage volume attach nfs data db data /srv'
write_data db /srv/data
on h1 'basalt -q snapshot create db early'
inside db "cat >/root/records <<'END'
while sleep 1; do
    for file in /root/log /srv/log; do n=\$((\$(wc -l <\$file) + 1)); echo \$n >>\$file && busybox sync \$file || exit; done
    echo \$n >/dev/new; mv /dev/new /dev/flushed
done
END
    touch /root/log /srv/log; echo '::respawn:/bin/sh /root/records' >>/etc/inittab; sync; kill -HUP 1"
eventually counts_on h1
on h1 'basalt -q move db --target h2'
eventually counts_on h2
has_data db /srv/data
eventually holds_nothing h1

step "a server that is down blocks no agent, and guests continue when it is back"
before=$(counts_on h2)
on h3 'systemctl stop nfs-server'
eventually is_reported 'file server does not respond'
on h2 'timeout 60 basalt list; timeout 120 basalt -q launch busybox local --target h2; basalt -q delete --force local'
on h3 'systemctl start nfs-server'
eventually is_usable h1
eventually is_usable h2
has_advanced() { [ "$(counts_on h2)" -gt $((before + 10)) ]; }
eventually has_advanced

step "a reboot loses nothing"
via=h2 inside db 'echo cached >/srv/note'
reboot_host h2
eventually counts_on h2
same "a file that was not flushed" cached "$(inside db 'cat /srv/note')"

# is_whole HOST: the records up to `flushed` are in the files on the server, without a gap.
is_whole() {
    local file
    eventually counts_on "$1"
    on "$1" 'echo 3 >/proc/sys/vm/drop_caches'
    for file in /root/log /srv/log; do
        [ "$(via=$1 records db $file)" -ge "$flushed" ] || fail "record $flushed of $file was flushed, and is lost"
    done
    via=$1 has_data db /srv/data
}

# The host's clock stops too, so it wakes up with a valid lease, and its guest writes.
suspend() { on "$1" 'pkill -STOP -x basaltd'; echo stop >"$WORK/$1.in"; }
recover_from_suspend() {
    echo cont >"$WORK/$1.in"
    disconnect "$1"
    eventually on "$1" true
    on "$1" 'date --set=@'"$EPOCHREALTIME"' >/dev/null; mounts=$(findmnt -rno TARGET -t ext4 | grep /nfs/volumes/)
        for mount in $mounts; do if echo late | dd of=$mount/late conv=fsync 2>/dev/null; then exit 1; fi; done
        pkill -CONT -x basaltd' || fail "$1 has written after it woke up"
}
cut_link() { ip link set "$1" nomaster; }
recover_from_cut_link() { ip link set "$1" master fabric; disconnect "$1"; }
# The file server keeps its locks, so the host has to release them itself.
leave_cluster() { on "$1" 'nft "add table inet cut; add chain inet cut in { type filter hook input priority 0; }
    add rule inet cut in iifname eth0 tcp dport 8443-8444 drop; add rule inet cut in iifname eth0 tcp sport 8443-8444 drop"'; }
recover_from_leave_cluster() { on "$1" 'nft delete table inet cut'; }
recover_from_cut_power() { power_on "$1"; }

on h1 'basalt config set db replication.failover=true; basalt config set cluster.offline_threshold=30'
faults=(suspend cut_link leave_cluster cut_power) old=h2 new=h1
for ((round = 0; round < ${FAILOVERS:-4}; round++)); do
    fault=${faults[round % 4]}
    eventually on "$old" 'pgrep -f "exe guar[d]"'
    sleep 10
    flushed=$(counts_on "$old")
    step "failover $((round + 1)): $fault $old"
    $fault "$old"
    is_whole "$new"
    step "it runs on $new"
    flushed=$(counts_on "$new")
    "recover_from_$fault" "$old"
    eventually holds_nothing "$old"
    eventually all_are_online
    eventually is_usable "$old"
    is_whole "$new"
    read -r old new <<<"$new $old"
done

step "its file systems are intact, and its snapshot has come along"
on h1 'basalt config set db replication.failover=false; basalt config set cluster.offline_threshold=300; basalt -q stop db'
is_closed() { on "$old" '! pgrep -f "qemu-storage-daemo[n]"'; }
eventually is_closed
on h3 'for image in /export/basalt/images/vol.*; do e2fsck -fn "$image" >/root/fsck 2>&1 || { cat /root/fsck; exit 1; }; done'
on h1 'basalt -q snapshot restore db early; basalt -q start db'
inside db 'test ! -e /root/log'
on h1 'basalt -q delete --force db; basalt -q storage volume delete nfs data'

step "a VM migrates live"
on h1 'basalt -q image import /job/tiny.tar --alias tiny
    basalt -q launch tiny vm --vm --target h1 --storage nfs -c limits.memory=192MiB -c security.agent.metrics=false \
        -c security.csm=true -c security.secureboot=false -d root,size=300MiB'
interval=10 eventually is_online vm
write_data vm /root/data
boot=$(boot_id vm)
on h1 'basalt -q move vm --target h2'
runs_on vm h2
eventually is_online vm
same "its boot" "$boot" "$(boot_id vm)"
write_data vm /root/more
inside vm 'echo 3 >/proc/sys/vm/drop_caches'
has_data vm /root/data
has_data vm /root/more
eventually holds_nothing h1
