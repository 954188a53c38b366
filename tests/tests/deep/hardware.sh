#!/bin/bash
# Runs as root in an emulated machine with KVM and /dev/vhost-vsock, whose devices are listed in ../deep.rs.
# Its argument is the function to run.
. /job/checks.sh
NVME=0000:01:00.0 CARD=0000:00:11.0 SOUND=0000:00:11.1

deadline=900
logs() { tail -n 15 agent.log /var/lib/basalt/qemu/*/{qemu,console}.log; }
guest() { basalt exec v1 -- sh -c "$1" </dev/null; }
has_driver() { [ "$(basename "$(readlink "/sys/bus/pci/devices/$1/driver")")" = "$2" ]; }
has_stick() { compgen -G '/sys/bus/usb/drivers/usb-storage/*:1.0' >/dev/null; }
reads() { guest "for disk in /dev/nvme?n1 /dev/sd?; do head -c 8 \$disk; done 2>/dev/null | grep -q '$1 disk'"; }
qemu() { pgrep -f "^[^ ]*qemu-system-x86_64 .*guest=$1,"; }
started_with() { grep -qaF -- "$2" "/proc/$(qemu "$1")/cmdline"; }
# memory INSTANCE FIELD: in MiB.
memory() { awk -v field="$2:" '$1 == field { print int($2 / 1024) }' "/proc/$(qemu "$1")/smaps_rollup"; }
start_agent() {
    basaltd --config slow.toml >>agent.log 2>&1 &
    agent=$!
    soon basalt query /1.0
}

step "a member with KVM"
modprobe -a kvm_amd vhost_vsock vhost_net tun
relax_deadlines
start_agent
basalt init --auto --name node --address 127.0.0.1:8443
basalt image import /job/tiny.tar.gz --alias tiny
# By BIOS: the emulator around this machine crashes when UEFI runs in a guest of it.
basalt create tiny v1 --vm -c security.csm=true -c security.secureboot=false -c limits.cpu.nodes=0
basalt create v2 --empty --vm -c limits.memory=128MiB -c security.csm=true -c security.secureboot=false -d root,size=8MiB

passthrough() {
    step "what no machine can have is named before it starts"
    root=$(basename "$(readlink -f /sys/block/vda/device/..)")
    for refusal in "pci address=09:00.0|no PCI device 0000:09:00.0" "pci address=$root|uses its disk vda" \
        "pci address=$CARD|with $SOUND, which this member uses" "usb vendorid=1234 required=true|no such USB device"; do
        basalt config device add v2 wrong ${refusal%|*}
        refused "${refusal#*|}" basalt start v2
        basalt config device remove v2 wrong
    done
    basalt config set v2 limits.cpu.nodes=2
    refused "no NUMA node 2" basalt start v2
    basalt config set v2 limits.cpu.nodes=balanced

    step "a machine starts with a graphics card and a USB disk"
    basalt config device add v1 card gpu vendorid=1234
    basalt config device add v1 stick usb vendorid=46f4 productid=0001
    basalt start v1
    grep -qa accel=kvm "/proc/$(qemu v1)/cmdline"
    has_driver $CARD vfio-pci
    has_driver $SOUND vfio-pci
    soon guest true
    guest 'cd /sys/bus/pci/devices; for card in *.0; do cat $card/device ${card%0}1/device; done 2>/dev/null | xargs | grep -q "0x1111 0x2668"'
    soon reads usb

    step "machines stay on their NUMA nodes, and keep their devices from others"
    basalt config device add v2 card gpu
    refused "instance v1 has it" basalt start v2
    has_driver $CARD vfio-pci
    basalt config device remove v2 card
    basalt start v2
    for placed in v1:0 v2:1; do
        pid=$(qemu "${placed%:*}")
        grep -q "^Cpus_allowed_list:.${placed#*:}$" "/proc/$pid/status"
        grep -q " bind:${placed#*:} " "/proc/$pid/numa_maps"
    done
    basalt stop --force v2

    step "merged memory may be more than a third of the member's"
    basalt config unset v2 limits.cpu.nodes
    basalt config set v2 limits.memory=3GiB limits.memory.merge=true
    basalt start v2
    started_with v2 virtio-mem-pci
    basalt delete --force v2

    step "a PCI disk comes while it runs, and goes under another agent"
    basalt config device add v1 fast pci address=$NVME
    soon reads pci
    kill -9 $agent
    start_agent
    # Here, the guest may take longer than the command waits. The agent then tries again.
    basalt config device remove v1 fast || basalt config device remove v1 fast || true
    soon has_driver $NVME nvme

    step "a USB disk that is plugged in again finds its way back"
    port=$(readlink -f "$(dirname "$(grep -lx stick /sys/bus/usb/devices/*/serial)")/port")
    echo 1 >"$port/disable"
    soon guest '[ $(ls /sys/block | grep -c ^sd) = 1 ]'
    echo 0 >"$port/disable"
    soon reads usb

    step "the member gets everything back from a QEMU that is killed"
    kill -9 "$(qemu v1)"
    soon has_driver $SOUND snd_hda_intel
    soon has_stick
}

processors() {
    step "an interface is in the VLAN of its port"
    ip link add br7 up type bridge vlan_filtering 1
    bridge vlan add dev br7 vid 7 self
    ip link add link br7 name br7.7 up type vlan id 7
    ip address add 10.7.0.1/24 dev br7.7
    basalt config device add v1 port nic nictype=bridged parent=br7 vlan=7 hwaddr=02:00:00:00:00:07
    basalt start v1
    soon guest true
    guest 'port=$(grep -l 02:00:00:00:00:07 /sys/class/net/*/address | cut -d / -f 5)
        ip link set $port up && ip address add 10.7.0.2/24 dev $port'
    soon guest 'ping -c 1 -W 20 10.7.0.1'

    step "with KVM, CPUs and memory come and go"
    for limits in "2 1280" "1 1024"; do
        read -r cpus memory <<<"$limits"
        basalt config set v1 "limits.cpu=$cpus" "limits.memory=${memory}MiB" || true
        soon guest "[ \$(grep -c ^processor /proc/cpuinfo) = $cpus ]"
        soon guest "awk '/MemTotal/ { exit !(\$2 > ($memory - 160) * 1024 && \$2 < $memory * 1024) }' /proc/meminfo"
    done
}

models() {
    step "its CPU is within the baseline of its member's group"
    basalt config set v1 migration.stateful=true
    cpu=instances.vm.cpu.x86_64
    basalt query -X POST -d "{\"name\": \"old\", \"members\": [\"node\"], \"config\": {\"$cpu.baseline\": \"none\"}}" /1.0/cluster/groups
    refused "the CPU of cluster group old" basalt start v1
    basalt query -X PATCH -d "{\"config\": {\"$cpu.baseline\": \"kvm64\", \"$cpu.flags\": \"-cx16\"}}" /1.0/cluster/groups/old
    basalt start v1
    soon guest true
    guest '! grep -qwE "cx16|popcnt" /proc/cpuinfo'
    basalt cluster group remove node old
    basalt stop v1 --stateful
    basalt start v1
    # At once: this waits for the agent. The VM keeps the CPU of its boot.
    guest '! grep -qwE "cx16|popcnt" /proc/cpuinfo'
    basalt stop --force v1

    step "Windows would find the interfaces of Hyper-V, and the time of its member's zone"
    basalt config set v1 image.os=Windows
    basalt start v1
    soon guest true
    basalt file push /job/hyperv v1/root/hyperv --mode 0755
    guest /root/hyperv
    started_with v1 base=localtime
    started_with v1 hv-stimer=on
    if started_with v1 passthrough; then fail "it has all enlightenments of its member"; fi

    step "its memory is saved, with the kernel's vsock"
    boot=$(guest 'cat /proc/sys/kernel/random/boot_id')
    basalt stop v1 --stateful
    basalt start v1
    started_with v1 hv-stimer=on
    soon guest "grep -q $boot /proc/sys/kernel/random/boot_id"

    step "its memory is private, has huge pages, and was not filled by that"
    [ "$(memory v1 Rss)" -lt 900 ]
    grep -q '\[never\]' /sys/kernel/mm/transparent_hugepage/enabled || [ "$(memory v1 AnonHugePages)" -gt 0 ]

    step "it has the CPU that QEMU reports"
    started_with v1 ,enforce,
    guest 'grep -qw cx16 /proc/cpuinfo && grep -qw popcnt /proc/cpuinfo'
    basalt delete --force v1
}

"$1"
