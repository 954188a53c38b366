#!/bin/bash
# Ansible sets up a member in an emulated machine with Debian's own kernel, for what containers lack: modules, bonds and the
# kernel's datapath for OVN. It logs in as an ordinary user.
. "$(dirname "$0")/controller.sh"

step "the packages install with all that they recommend"
# In a container, which takes a tenth of the time.
create_host m1
on m1 'apt-get -qq update && apt-get -qqy --no-install-recommends install linux-image-cloud-amd64 sudo
    apt-get -qqy --install-recommends install /srv/debs/*.deb' >"$WORK/apt" 2>&1 || fail "$(tail -20 "$WORK/apt")"
on m1 'useradd -m admin; cp -r /root/.ssh /home/admin; chown -R admin /home/admin; echo "admin ALL=NOPASSWD: ALL" >/etc/sudoers.d/admin
    printf "[Match]\nName=eth0\n[Network]\nAddress=10.99.0.1/24\nGateway=10.99.0.254\n" >/etc/systemd/network/eth0.network
    systemctl --quiet enable systemd-networkd; ovs-vsctl show >/dev/null'
shut_down m1
root=$(root_of m1)
cp -r "$CACHE/mirror/." "$root/srv/mirror"
cp -r "$DEBS/." "$root/srv/debs"
truncate -s 12G "$WORK/disk"
mkfs.ext4 -q -d "$root" "$WORK/disk"
ip tuntap add tap1 mode tap
ip link set tap1 master fabric up
qemu-system-x86_64 -accel tcg,thread=multi,tb-size=512 -cpu EPYC -smp 2 -m 3072 -nodefaults -display none \
    -kernel "$root"/boot/vmlinuz-* -initrd "$root"/boot/initrd.img-* -serial "file:$WORK/console" \
    -append 'root=/dev/vda rw console=ttyS0 quiet mitigations=off no_timer_check net.ifnames=0' \
    -drive "if=virtio,format=raw,cache=unsafe,file=$WORK/disk" -device virtio-rng-pci \
    -nic tap,model=virtio-net-pci,ifname=tap1,script=no,downscript=no \
    -nic hubport,model=virtio-net-pci,hubid=1 -nic hubport,model=virtio-net-pci,hubid=2 2>"$WORK/qemu" &

patience=900
export ANSIBLE_TIMEOUT=120 ANSIBLE_GATHER_TIMEOUT=120
on() { ssh -q $ANSIBLE_SSH_COMMON_ARGS "root@10.99.0.${1#m}" "bash --norc -euo pipefail -c ${2@Q}" </dev/null; }
eventually on m1 'systemctl is-active basaltd'

step "site makes it a cluster"
inventory m1 m1 "" <<'END'
ansible_user: admin
member_trial: false
host_kernel_modules: [dummy]
host_bonds: [{name: bond0, interfaces: [eth1, eth2], mode: active-backup}]
host_bridges: [{name: lan, interfaces: [bond0], addresses: [192.0.2.1/24]}]
END
has "$(refused preflight)" 'use --become'
play site --become

links_are_up() { on m1 'grep -c "MII Status: up" /proc/net/bonding/bond0 | grep -x 3; ip link show bond0 | grep "master lan"; ip link show lan | grep "state UP"'; }
eventually links_are_up

step "guests run on a bridge and on OVN"
on m1 'basalt-image /tmp/busybox.tar.gz; basalt -q image import /tmp/busybox.tar.gz --alias busybox
    basalt -q network create mesh --type ovn network=none ipv4.address=10.50.0.1/24
    basalt -q create busybox db; basalt -q create busybox web --network mesh'
on m1 'basalt -q start db; basalt -q start web'
guests_work() { on m1 'basalt exec db -- ping -c 1 -W 5 10.99.0.254; basalt exec web -- ping -c 1 -W 5 10.50.0.1'; }
eventually guests_work

step "everything comes back after a reboot"
boot_id=$(on m1 'cat /proc/sys/kernel/random/boot_id')
on m1 'basalt exec db -- sh -c "echo ::shutdown:/bin/touch /stopped >>/etc/inittab; kill -HUP 1"; systemd-run --quiet --on-active=2 systemctl reboot'
eventually on m1 "! grep $boot_id /proc/sys/kernel/random/boot_id"
eventually guests_work
eventually links_are_up
on m1 'basalt exec db -- test -e /stopped; test -d /sys/module/dummy'
same "failed units" "" "$(on m1 'systemctl --failed --no-legend')"
