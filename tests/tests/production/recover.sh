# shellcheck shell=bash disable=SC2016
# The procedure of node/docs/recover.md, after a host has lost its system disk.

step "a container and a volume are in a pool on another disk"
on h2 'for host in h1 h2; do basalt -q storage create tank zfs source=/dev/vdc --target $host; done; basalt -q storage create tank zfs
    basalt -q launch busybox db --storage tank --target h2 -c limits.memory=64MiB
    basalt -q storage volume create tank data --target h2; basalt -q storage volume attach tank data db data /srv
    basalt -q snapshot create db empty'
write_data db /root/data
write_data db /srv/data
# The records of volumes are written in the background.
sleep 20

step "the host loses power, and is installed again"
on_both cut_power
install_host h2
on h2 'basalt -q init --auto --name h2 --address 10.99.0.2:8443'

step "recover names the command that imports the zpool under the new host ID"
recover='basalt recover --yes --start --pool tank,driver=zfs,source=/dev/vdc'
refusal=$(on h2 "! $recover 2>&1")
has "$refusal" '`zpool import -f'
on h2 "$(grep -o 'zpool import -f[^`]*' <<<"$refusal" | head -n 1); $recover"

step "the container runs with its data, its limit and its snapshot"
export via=h2
eventually is_online db
has_data db /root/data
has_data db /srv/data
same "its limit" 67108864 "$(inside db 'cat /sys/fs/cgroup/memory.max')"
on h2 'basalt -q stop db; basalt -q snapshot restore db empty; basalt -q start db'
inside db 'test ! -e /root/data'
