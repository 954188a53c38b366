#!/bin/bash
# The playbooks site, replace_member and remove_member, on three machines with OVN and ZFS.
. "$(dirname "$0")/controller.sh"

# disk MACHINE NUMBER: prints the settings that give it a new disk, /dev/diskNUMBER.
disk() {
    truncate -s 1G "$WORK/$1-$2.disk"
    local device
    device=$(losetup --find --show "$WORK/$1-$2.disk")
    rm "$WORK/$1-$2.disk"
    # It goes away when its last user does, which is this process at the latest.
    sleep infinity <"$device" >/dev/null 2>&1 &
    eventually test /proc/$!/fd/0 -ef "$device"
    losetup --detach "$device"
    printf '%s\n' "lxc.mount.entry = $device dev/disk$2 none bind,create=file" lxc.cgroup{,2}".devices.allow = b $(stat -c %Hr:%Lr "$device") rwm"
}

# machine MACHINE: it has two disks, eth1 for tunnels, and eth2 for a bridge. Only zfs-fuse runs on every kernel.
machine() {
    create_host "$1" "$(disk "$1" 1)" "$(disk "$1" 2)" 'lxc.mount.entry = /dev/fuse dev/fuse none bind,create=file' \
        'lxc.net.1.type = veth' 'lxc.net.1.link = fabric' 'lxc.net.1.flags = up' 'lxc.net.2.type = veth'
    on "$1" 'apt-get -qq update && apt-get -qqy --no-install-recommends install zfs-fuse' >"$WORK/apt" 2>&1
}

# Open vSwitch without its module in the kernel sends tunnels only from a bridge of its own.
tunnels() {
    on "$1" "ovs-vsctl add-br br-phy -- set bridge br-phy datapath_type=netdev -- add-port br-phy eth1
        ip address add 10.98.0.${1#m}/24 dev br-phy; ip link set br-phy up"
}

variables() {
    cat <<'END'
host_zfs_disks: [/dev/disk1, /dev/disk2]
host_bridges: [{name: lan, interfaces: [eth2], mtu: 1400}]
host_ntp_servers: [10.99.0.254]
ovn_tunnel_address: 10.98.0.{{ inventory_hostname[1:] }}
member_virtual_machines: "{{ inventory_hostname == 'm1' }}"
member_failure_domain: rack-{{ inventory_hostname }}
member_roles: [ovn-chassis]
member_cluster_config: {cluster.evacuation_parallelism: 2}
member_settings: {election_min_ms: 1500, election_max_ms: 2000, ovn: {datapath: netdev}}
backup_targets:
  - {name: nas, driver: dir, member: m1, config: {path: /srv/nas}, key: 00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff}
END
}

for name in m1 m2 m3; do machine $name; done
on m1 'mkdir /srv/nas'
variables | inventory "m1 m2 m3" "m1 m2 m3" m2

step "mistakes are named before anything is changed"
said=$(refused site -e '{"member_cluster_confg": {}, "host_ntp_servers": "ntp", "member_trial": "flase", "backup_state_dir": "/srv"}')
has "$said" 'member_cluster_confg: did you mean member_cluster_config'
has "$said" 'host_ntp_servers must be a list'
has "$said" 'member_trial must be true or false'
[[ $said != *backup_state_dir* ]] || fail "a variable of another role is refused"
for name in m1 m3; do on $name 'mkdir /etc/openvswitch; echo cloned >/etc/openvswitch/system-id.conf'; done
on m1 'mkfs.ext4 -q /dev/disk2'
on m2 'hostname m1; ip route add unreachable 10.99.0.3'
# Containers cannot have a clock of their own.
on m3 'printf "#!/bin/sh\nexec /bin/date -d +300sec \$*\n" >/usr/local/bin/date; chmod +x /usr/local/bin/date'
before=$(contents)
said=$(refused site -e '{"host_zfs_disks": ["/dev/disk1", "/dev/disk2", "/dev/disk9"], "host_bridges": [{"name": "lan", "interfaces": ["eth0"]}]}')
has "$said" 'm1: /dev/disk2 has data \(ext4\)'
has "$said" 'm3: /dev/disk9 is not a disk'
has "$said" 'm2: lan is to have the interface eth0, whose addresses'
has "$said" 'm1 and m2 have the same name'
has "$said" 'm1 and m3 are one chassis'
has "$said" 'm2 does not reach m3 at 10.99.0.3'
has "$said" 'the clock of m3 is at least [23][0-9][0-9] s ahead'
has "$(refused site --limit m1,m2)" 'm3 is left out'
same "files after refusals" "$before" "$(contents)"
for name in m1 m3; do on $name 'rm -r /etc/openvswitch'; done
on m1 'wipefs --quiet --all /dev/disk2'
on m2 'hostname m2; ip route delete unreachable 10.99.0.3'
on m3 'rm /usr/local/bin/date'

step "site builds the cluster, as check mode predicts"
predicted site
whole m1
has "$(on m3 'zpool status tank')" mirror
has "$(on m3 'basalt cluster show m2')" 'failure_domain: rack-m2'
has "$(on m3 'ip link show eth2')" 'mtu 1400 .* master lan'
same "what the trial containers have left" "" "$(on m1 'basalt list -f csv; basalt image list -f csv')"

step "a second run changes nothing"
settled site

step "containers on two members reach each other"
for name in m1 m2 m3; do tunnels $name; done
on m1 'basalt-image /tmp/busybox.tar.gz; basalt -q image import /tmp/busybox.tar.gz --alias busybox
    basalt -q network create mesh --type ovn network=none ipv4.address=10.50.0.1/24
    for number in 1 2; do basalt -q launch busybox c$number --network mesh --target m$number; done'
eventually on m1 'basalt exec c1 -- ping -c 1 -W 1 c2'
on m3 'basalt network trace c1 10.50.0.1' >/dev/null
! on m3 'ovn-nbctl --db=tcp:10.99.0.1:6641 --timeout=5 show' 2>/dev/null || fail "the database answers without TLS"

step "backups and monitoring work"
on m3 'test -s /var/backups/basalt/state-*'
on m1 'basalt -q config set c2 backups.target=nas; basalt -q backup run nas c2; systemctl start basalt-verify-backups'
has "$(on m1 'basalt backup target show nas')" 'backup: .*c2'
has "$(refused site -e "$(variables | tail -2 | sed 's/: 0011/: ff11/; 1s/.*/{"backup_targets": [/; 2s/^ *-\(.*\)/\1]}/')")" 'the key of nas must'
eventually python3 "$here/../metrics/queries.py" http://10.99.0.2:9090

step "a reload that Prometheus has rejected is repeated"
reloaded() { [[ $(curl -s --noproxy '*' http://10.99.0.2:9090/metrics) = *"config_last_reload_successful $1"* ]]; }
on m2 'cp -p /etc/prometheus/prometheus.yml /root/good; echo "[" >>/etc/prometheus/prometheus.yml; systemctl reload prometheus'
eventually reloaded 0
on m2 'cp -p /root/good /etc/prometheus/prometheus.yml'
play site
reloaded 1

step "replace_member takes a new machine for a broken one"
has "$(refused replace_member -e member=m9)" 'name a host of the group basalt'
cut_power m1
machine m1
on m1 'mkdir /srv/nas'
eventually eval '[[ $(members m2) = m1:Offline* ]]'
has "$(refused site)" 'm1 is new, but the cluster has a member m1'
has "$(refused replace_member -e member=m1)" 'Only m1 has: instance c1'
play replace_member -e member=m1 -e forget_data=true
whole m1
on m1 'basalt exec c2 -- true; basalt -q backup run nas c2; basalt -q backup verify nas'

step "remove_member moves the instances away"
has "$(refused remove_member -e member=basalt)" 'no other member has removed m1'
predicted remove_member -e member=m2
same members "m1:Online m3:Online" "$(members m1)"
same "servers of sb" "10.99.0.1 10.99.0.3" "$(servers m1 sb)"
eventually eval '[ "$(chassis m1)" = "m1 m3" ]'
on m1 'basalt exec c2 -- true'
play remove_member -e member=m2
same "changes of another run" "" "$(changes)"

step "its machine can join again"
play site
whole m2
