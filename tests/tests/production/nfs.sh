# shellcheck shell=bash disable=SC1091,SC2016,SC2154
# A pool on NFS.
. "$here/shared.sh"

is_reported() { on h3 'basalt storage info nfs --target h1 || true; basalt warning list' 2>&1 | grep -- "$1"; }

step "h3 exports a ZFS dataset"
install_host h3
serve_nfs

step "an unsafe mount is refused"
on h1 'umount /srv/nfs; mount -t nfs -o vers=4.2,soft 10.99.0.3:/export /srv/nfs'
has "$(on h1 'basalt storage create nfs shared source=/srv/nfs' 2>&1 || true)" 'is mounted with soft'
on h1 'umount /srv/nfs; mount /srv/nfs; basalt storage show nfs || basalt storage create nfs shared source=/srv/nfs'
eventually is_usable h1 nfs

step "a container with a volume moves"
on h1 'basalt -q launch busybox db --target h1 --storage nfs -d root,size=256MiB
    basalt -q storage volume create nfs data size=32MiB; basalt -q storage volume attach nfs data db data /srv'
write_data db /srv/data
on h1 'basalt -q snapshot create db early'
flush_records db /root/log /srv/log
eventually flushes_on db h1
follow db h1
on h1 'basalt -q move db --target h2'
has_flushed db h2
has_data db /srv/data
eventually holds_nothing h1

step "a server that is down blocks no agent, and guests continue when it is back"
before=$(flushes_on db h2)
on h3 'systemctl stop nfs-server'
eventually is_reported 'file server does not respond'
on h2 'timeout 60 basalt list; timeout 120 basalt -q launch busybox local --target h2; basalt -q delete --force local'
on h3 'systemctl start nfs-server'
eventually is_usable h1 nfs
eventually is_usable h2 nfs
has_advanced() { [ "$(flushes_on db h2)" -gt $((before + 20)) ]; }
eventually has_advanced

step "a reboot loses nothing"
via=h2 inside db 'echo cached >/srv/note'
reboot_host h2
eventually flushes_on db h2
same "a file that was not flushed" cached "$(inside db 'cat /srv/note')"

step "its file systems are intact, and its snapshot has come along"
on h1 'basalt -q stop db'
eventually is_closed h2
check_nfs_images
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
