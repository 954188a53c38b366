# shellcheck shell=bash disable=SC2016
# A container with a volume on ZFS in the kernel: migration by send streams, a standby copy, and a failover.

install_host h3 &
third=$!

step "a container writes records to its root disk and to a volume"
on h1 'basalt -q launch busybox db --target h1
    basalt -q storage volume create default data --target h1; basalt -q storage volume attach default data db data /srv'
write_data db /srv/data
inside db 'chown 33:34 /srv/data; echo early >/root/note'
on h1 "setfacl -m m::r /proc/$(pid_of h1 db)/root/srv/data; basalt -q snapshot create db early"
inside db 'echo late >/root/note'
write_records db /root/log /srv/log
eventually records db /srv/log

address_of_db() { inside db 'busybox ip -4 address show eth0' | grep -o 'inet [0-9.]*'; }
eventually is_online db
own_address=$(address_of_db)

# is_whole HOST
is_whole() {
    eventually runs_on db "$1"
    eventually is_online db
    same "its address" "$own_address" "$(address_of_db)"
    has_data db /srv/data
    same "the owner of a file" 33:34 "$(inside db 'busybox stat -c %u:%g /srv/data')"
    has "$(on "$1" "getfacl -p /proc/$(pid_of "$1" db)/root/srv/data")" '^mask::r--'
    records db /root/log >/dev/null
    records db /srv/log >/dev/null
}

step "it migrates by send streams"
wait $third
inside db 'echo ::shutdown:/bin/touch /srv/last >>/etc/inittab'
on h1 'basalt -q move db --target h2'
is_whole h2
inside db 'test -e /srv/last'
has "$(on h2 'zpool history')" 'zfs receive'
eventually on h1 '! zfs list -H -o name | grep /instances/'

step "it gets a standby copy, which is updated"
on h1 'basalt config set db replication.targets=1 replication.interval=30s'
# has_standby_of TIME: the newest copy was taken after that value of SECONDS.
has_standby_of() {
    local age
    age=$(on h1 'basalt list db -f csv -c r')
    [ -n "$age" ] && ((SECONDS - ${age%s} > $1 + 10))
}
eventually has_standby_of -100
write_data db /srv/newer
written=$SECONDS
join_cluster h3
eventually has_standby_of $written

step "it fails over when its host loses power"
on h1 'basalt config set db replication.failover=true; basalt config set cluster.offline_threshold=20'
# The guard starts only if another member could take over: with three voters, and a copy that is not too old.
eventually on h2 'pgrep -f "exe guar[d]"'
sleep 10
cut_power h2
is_whole h1
has_data db /srv/newer

step "the host comes back, keeps the old disks, and does not start it"
on h1 'basalt config set db replication.failover=false replication.targets=0; basalt config set cluster.offline_threshold=300'
power_on h2
eventually on h1 '[ $(basalt storage volume list default -f csv | grep -c -e "-lost-[0-9]*,") = 2 ]'
on h2 '! pgrep -f "lxc monito[r]"'

step "its snapshot has come along"
on h1 'basalt -q stop db; basalt -q snapshot restore db early; basalt -q start db'
same "a file of the snapshot" early "$(inside db 'cat /root/note')"
