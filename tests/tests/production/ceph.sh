# shellcheck shell=bash disable=SC1091,SC2016,SC2154
# A pool on Ceph, whose file systems are on the kernel's RBD client.
. "$here/shared.sh"

mapped_on() { on "$1" 'findmnt -rno MAJ:MIN,SOURCE -t ext4 | awk "/dev.rbd/ && !seen[\$1]++" | wc -l'; }
has_no_daemon() { on "$1" '! pgrep -f "qemu-storage-daemo[n]"'; }

step "a container and its volume are on mapped images"
serve_ceph h1 h2
on h1 'basalt -q storage create ceph ceph source=basalt ceph.user.name=basalt'
eventually is_usable h1 ceph
on h1 'basalt -q launch busybox db --target h1 --storage ceph -d root,size=64MiB
    basalt -q storage volume create ceph data size=32MiB; basalt -q storage volume attach ceph data db data /srv'
write_data db /srv/data
same "its mapped images" 2 "$(mapped_on h1)"
eventually has_no_daemon h1
on h1 'basalt -q snapshot create db early'
flush_records db /root/log /srv/log
eventually flushes_on db h1

step "they outlive the agent, and a resize that waits for the next start"
on h1 'systemctl restart basaltd'
eventually flushes_on db h1
has "$(on h1 'basalt config device set db root size=128MiB' 2>&1 || true)" 'at its next start'
same "its mapped images" 2 "$(mapped_on h1)"

step "it moves, and nobody is fenced"
follow db h1
on h1 'basalt -q move db --target h2'
has_flushed db h2
has_data db /srv/data
eventually holds_nothing h1
is_closed h1
same "the blocklist" "" "$(ceph osd blocklist ls 2>/dev/null)"

step "a reboot loses nothing"
via=h2 inside db 'echo cached >/srv/note'
reboot_host h2
eventually flushes_on db h2
same "a file that was not flushed" cached "$(inside db 'cat /srv/note')"
same "the blocklist" "" "$(ceph osd blocklist ls 2>/dev/null)"

step "the agent is killed after it has mapped an image, recorded its client, and mounted it"
on h1 'basalt -q stop --force db'
eventually is_closed h2
on h2 'printf "%s\n" "^rbd .* map " "^rados .* setomapval .* client" "^mount -t ext4" >/root/kills
    cat >/root/killer <<"END"
#!/bin/sh
"/usr/bin/${0##*/}" "$@" || exit
exec 9>/root/killer.lock && flock 9
if echo "${0##*/} $*" | grep -q "$(head -n 1 /root/kills | grep . || echo ^none)"; then
    sed -i 1d /root/kills
    systemctl kill --kill-whom=main --signal=KILL basaltd
fi
END
    chmod +x /root/killer; for program in rbd rados mount; do ln -s /root/killer /usr/local/sbin/$program; done'
on h1 'basalt -q start db' || true
eventually on h2 'test ! -s /root/kills'
on h2 'rm /usr/local/sbin/{rbd,rados,mount}'
eventually flushes_on db h2
has_data db /srv/data
same "its mapped images" 2 "$(mapped_on h2)"
clients=$(on h2 'cat /sys/bus/rbd/devices/*/client_addr')
same "the kernel's clients" 2 "$(wc -l <<<"$clients")"
registers=$(rados -p basalt ls | grep '^vol\.' | xargs -n 1 rados -p basalt listomapkeys)
for address in $clients; do has "$registers" "$address"; done

step "a restart replaces a client that Ceph has evicted"
follow db h2
for address in $(on h2 'cat /sys/bus/rbd/devices/*/client_addr'); do ceph osd blocklist add "$address" 2>/dev/null; done
cannot_write() { [ "$(inside db 'echo late >/srv/late && busybox sync /srv/late || echo refused')" = refused ]; }
eventually cannot_write
on h1 'basalt -q restart --force db'
has_flushed db h2

step "it is restored and grows on a host without the kernel's client"
on h1 'modprobe -r rbd; echo "install rbd /bin/false" >/etc/modprobe.d/rbd.conf
    basalt -q stop --force db; basalt -q move db --target h1'
on h1 'basalt -q snapshot restore db early; basalt config device set db root size=128MiB; basalt -q start db'
same "its mapped images" 0 "$(mapped_on h1)"
inside db 'test ! -e /root/log; head -c 80000000 /dev/zero >/root/large; rm /root/large'
has_data db /srv/data

step "its file systems are intact, and are removed"
on h1 'basalt -q stop --force db'
eventually is_closed h1
is_closed h2
check_ceph_images
on h1 'basalt -q delete db; basalt -q storage volume delete ceph data'
has_no_volume() { ! rbd ls basalt | grep '^vol\.'; }
eventually has_no_volume
