#!/bin/bash
# Runs as root in an emulated machine with KVM: two members in network namespaces, with microVMs. Arguments: the parts to run.
. /job/checks.sh
QUICK="quiet mitigations=off no_timer_check cryptomgr.notests"
SMALL="-c limits.memory=192MiB -c migration.stateful=true -c security.agent.metrics=false -d root,size=300MiB"

deadline=900
logs() { tail -n 8 m?.log /var/lib/m?/micro/*/{vmm,console}.log; }
# The stock clients, and ours, at the first member.
incus() { INCUS_SOCKET=/var/lib/m1/unix.socket command incus -q "$@" </dev/null; }
lxc() { LXD_SOCKET=/var/lib/m1/unix.socket command lxc -q "$@" </dev/null; }
basalt() { BASALT_SOCKET=/var/lib/${MEMBER:-m1}/unix.socket command basalt -q "$@" </dev/null; }
# inside INSTANCE SCRIPT
inside() { incus exec "$1" -- sh -c "$2"; }
has() { [ "$(incus list "^$1\$" -f csv -c "$2")" = "$3" ]; }
monitor() { incus query "/1.0/instances/$1/state" | sed -n 's/.*"pid": \([0-9]*\).*/\1/p'; }
boot_id() { inside "$1" 'cat /proc/sys/kernel/random/boot_id'; }
is_online() { inside "$1" 'ping -c 1 -W 5 $(ip route | awk "/^default/ { print \$3; exit }")'; }
start_agent() {
    nsenter --net="/run/netns/$1" basaltd --config slow.toml --state-dir "/var/lib/$1" --cgroup-prefix "$1" >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
    MEMBER=$1 soon basalt query /1.0
}
# killed_when MEMBER CONDITION COMMAND...: kills the agent in the middle of the command, and starts another.
killed_when() {
    "${@:3}" >interrupted 2>&1 &
    local client=$!
    local end=$((SECONDS + deadline))
    until eval "$2" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { fail "${*:3} has not come to '$2'" && break; }
        kill -0 $client 2>/dev/null || { fail "${*:3} has ended before '$2': $(cat interrupted)" && break; }
        sleep 0.1
    done
    kill -9 "$(cat "$1.pid")"
    start_agent "$1"
    wait $client || true
}
# A report is committed just after the state has changed.
reports() { basalt info v1 | grep -F "$1"; }
monitors() { [ "$(pgrep -c -x basalt-vmm)" = "$1" ]; }

cluster() {
    step "a member with KVM, and room for another one on the same network"
    modprobe -a kvm_amd tun
    relax_deadlines
    ip netns add m1
    ip netns add m2
    ip link add uplink netns m1 type veth peer name uplink netns m2
    for n in 1 2; do printf '%s\n' "link set lo up" "addr add 192.0.2.$n/24 dev uplink" "link set uplink up" | ip -n m$n -batch -; done
    start_agent m1
    basalt init --auto --name m1 --address 192.0.2.1:8443
    soon incus profile set default vm.engine=micro
    # Two agents on one emulated processor miss heartbeats.
    incus config set cluster.offline_threshold=600
    basalt image import /job/tiny.tar.gz --alias tiny

    step "launch, exec and file"
    incus launch tiny v1 --vm $SMALL
    soon inside v1 true
    same "$(inside v1 'hostname; ls /sys/class/net' | xargs)" "v1 enp5s0 lo"
    soon is_online v1
    head -c 1M /dev/urandom >sent
    incus file push sent v1/root/data
    lxc file pull v1/root/data back
    cmp sent back
}

jail() {
    step "the monitor is in its jail"
    local pid thread space
    pid=$(monitor v1)
    for thread in "/proc/$pid/task/"*; do
        grep -q '^Kthread:.1\|^Name:.kvm-' "$thread/status" && continue
        same "$(grep -c '^Cap[A-Za-z]*:.0*$\|^Seccomp:.2$\|^NoNewPrivs:.1$' "$thread/status")" 7
        grep -q '^Uid:.[1-9]' "$thread/status"
    done
    for space in mnt net; do [ "$(readlink "/proc/$pid/ns/$space")" != "$(readlink "/proc/$(cat m1.pid)/ns/$space")" ]; done
    same "$(ls "/proc/$pid/root" | xargs)" "share vsock"
    grep -q '^0::/m1/' "/proc/$pid/cgroup"
    same "$(cat /var/lib/m1/micro/*/vmm.log)" ""
    # As Firecracker counts it: all mappings but the guest's memory.
    awk '/^Size:/ { size = $2 } /^Rss:/ && size != 192 * 1024 { sum += $2 } END { print "== the monitor takes", sum, "KiB" }' \
        "/proc/$pid/smaps"

    step "what a microVM lacks is refused"
    refused "use vm.engine=qemu" incus config device add v1 card pci address=01:00.0
    refused "use vm.engine=qemu" incus config set v1 image.os=Windows
    refused "use vm.engine=qemu" incus query '/1.0/instances/v1/console?type=vga'
    refused "neither a bzImage nor an ELF file" incus launch --empty v2 --vm $SMALL -c vm.kernel=/job/micro.sh
    incus config unset v2 vm.kernel
    refused "no Linux kernel was found" incus start v2
    incus delete v2
}

counts_writes() {
    basalt query /1.0/metrics | grep "disk_written_bytes_total{.*name=\"$1\".*} [1-9]"
}

life() {
    step "it runs on without its agent, and follows changes"
    local boot
    boot=$(boot_id v1)
    kill -9 "$(cat m1.pid)"
    start_agent m1
    soon incus pause v1
    has v1 s FROZEN
    incus start v1
    same "$(boot_id v1)" "$boot"
    incus config set v1 limits.memory=176MiB
    soon inside v1 "awk '/MemTotal/ { exit \$2 > 150 * 1024 }' /proc/meminfo"
    incus config set v1 limits.memory=192MiB
    incus config device set v1 root size=600MiB
    soon inside v1 "grep -qx $((600 * 2048)) /sys/block/vda/size"
    inside v1 'echo written >/written && sync'
    soon counts_writes v1

    step "a device that is removed is found again"
    inside v1 'cd /sys/bus/pci && echo 1 >devices/0000:00:01.0/remove && echo 1 >rescan'
    inside v1 'grep -q "^0x0*c0004000 " /sys/bus/pci/devices/0000:00:01.0/resource'

    step "a panic is reported until a reboot from inside; a clean stop and a start"
    # As the driver would, which the image lacks.
    inside v1 '[ -d /sys/bus/platform/devices/QEMU0001:00 ] && printf "\\1" | dd of=/dev/port bs=1 seek=$((0x505))'
    soon reports '(panic)'
    inside v1 'sync; echo marker >/dev/ttyS0; reboot -f' || true
    rebooted() { local now; now=$(boot_id v1) && [ "$now" != "$boot" ]; }
    soon rebooted
    soon eval "! reports '(panic)'"
    incus console v1 --show-log | grep -q marker
    inside v1 'echo kept >/root/note'
    lxc stop v1 --timeout 300
    has v1 s STOPPED
    lxc start v1
    soon inside v1 'grep -q kept /root/note'
}

memory() {
    step "stop and start with memory, and a snapshot with memory"
    inside v1 'echo warm | tee /run/note >/root/note; echo 0123456789abcdef0123456789abcdef >/etc/machine-id'
    lxc stop v1 --stateful
    incus config set v1 vm.engine=qemu
    refused "its memory was saved with vm.engine=micro" lxc start v1
    incus config unset v1 vm.engine
    lxc start v1
    same "$(inside v1 'cat /run/note')" warm
    incus snapshot create v1 warm --stateful
    inside v1 'echo later >/run/note; echo later >/root/note'
    incus snapshot restore v1 warm --stateful
    same "$(inside v1 'echo 3 >/proc/sys/vm/drop_caches; cat /run/note /root/note' | xargs)" "warm warm"
    soon is_online v1
}

fork() {
    step "ten copies of the snapshot"
    local templates=/run/incus_agent/files/hostname.tpl.out
    local n identity='echo $(cat /run/note) $(hostname) $(cat /etc/machine-id /sys/class/net/enp5s0/address)'
    identity+=' $(head -c 16 /dev/urandom | md5sum | cut -c -32) $(ip -o -4 addr show enp5s0 | awk "{ print \$4 }")'
    for n in $(seq 10); do
        incus copy v1/warm "f$n"
        incus start "f$n"
        soon is_online "f$n"
        inside "f$n" "dmesg | grep -q 'crng reseeded due to virtual machine fork' && test ! -e $templates && $identity" | tee -a identities
        grep -q "^warm f$n .* $(incus config get "f$n" volatile.eth0.hwaddr) " identities
        # Here, even an idle guest takes much of the processor.
        incus pause "f$n"
    done
    inside v1 "test -e $templates && $identity" >>identities
    for n in 2 3 4 5 6; do same "$(cut -d ' ' -f $n identities | sort -u | wc -l)" 11; done
    # They have one file in common, and each has only its own changes.
    same "$(for n in $(seq 10); do awk '/memfd:saved/ { print $5; exit }' "/proc/$(monitor "f$n")/maps"; done | uniq -c | xargs | cut -d ' ' -f 1)" 10
    grep '^Rss\|^Private_Dirty' "/proc/$(monitor f10)/smaps_rollup" | xargs
    incus delete --force f{1..10}
}

# Only just before the move: it would slow everything else down.
join() {
    step "the second member joins"
    start_agent m2
    MEMBER=m2 basalt cluster join "$(basalt cluster add m2 | tail -n 1)" --address 192.0.2.2:8443
    MEMBER=m2 soon basalt storage info default --target m2
}

# Lets v1 count in its memory and on its disk.
count() {
    inside v1 'setsid sh -c "n=0; while sleep 2; do n=\$((n + 1)); echo \$n >>/run/count; echo \$n >>/root/count; sync; done" \
        </dev/null >/dev/null 2>&1 &'
    soon inside v1 '[ -s /root/count ]'
}

# has_lost_nothing BOOT_ID: v1 has run on, and only once.
has_lost_nothing() {
    local before
    soon monitors 1
    soon is_online v1
    same "$(boot_id v1)" "$1"
    before=$(inside v1 'tail -n 1 /run/count')
    soon inside v1 "echo 3 >/proc/sys/vm/drop_caches; awk 'NR != \$1 { gap = 1 } END { exit gap || NR <= $before }' /root/count"
    incus file pull v1/root/data back
    cmp sent back
}

move() {
    step "a move to the other member and back, while it writes to its memory and its disk"
    local boot
    boot=$(boot_id v1)
    count
    for to in incus:m2 lxc:m1; do
        "${to%:*}" move v1 --target "${to#*:}"
        # Without retries.
        inside v1 true
        has v1 sL "RUNNING,${to#*:}"
        has_lost_nothing "$boot"
    done

    step "a paused machine arrives paused"
    incus pause v1
    for to in m2 m1; do
        incus move v1 --target "$to"
        has v1 sL "FROZEN,$to"
    done
    incus start v1
    has_lost_nothing "$boot"
}

throttle() {
    step "a guest that dirties memory faster than the link carries it is throttled"
    local boot
    boot=$(boot_id v1)
    count
    inside v1 'mkdir /m && mount -t tmpfs m /m && cd /m && for n in 1 2 3 4 5 6 7 8; do cat /root/data; done >whole &&
        setsid sh -c "until [ -e end ]; do dd if=whole of=copy bs=1M conv=notrunc; done; cmp whole copy && touch same" \
        </dev/null >/dev/null 2>&1 &'
    soon inside v1 '[ -s /m/copy ]'
    tc -n m1 qdisc add dev uplink root tbf rate 16mbit burst 64k latency 100ms
    incus move v1 --target m2
    tc -n m1 qdisc del dev uplink root
    grep "throttling the guest" m1.log
    inside v1 'touch /m/end'
    soon inside v1 '[ -e /m/same ]'
    has_lost_nothing "$boot"
}

crashes() {
    step "the agent is killed while it saves the memory"
    local boot pid
    boot=$(boot_id v1) pid=$(monitor v1)
    inside v1 'echo 0123456789abcdef0123456789abcdef >/etc/machine-id'
    killed_when m1 "ls -l /proc/$pid/fd | grep micro.memory" incus stop v1 --stateful
    soon has v1 s STOPPED

    step "the agent is killed while it starts the machine with that memory"
    killed_when m1 "monitors 1" incus start v1
    soon is_online v1
    same "$(boot_id v1)" "$boot"
    monitors 1

    step "the agent is killed before a fork has its identity"
    incus snapshot create v1 plain --stateful
    incus pause v1
    incus copy v1/plain f1
    killed_when m1 'monitors 2 && ! ls /var/lib/m1/micro/*/starting.json && ls /var/lib/m1/micro/*/identity' incus start f1
    soon is_online f1
    same "$(boot_id f1) $(inside f1 hostname)" "$boot f1"
    inside f1 '! grep 0123456789abcdef /etc/machine-id'

    step "a fork that cannot get its identity is stopped, and says so"
    inside f1 'mount --bind /etc/machine-id /etc/machine-id && mount -o remount,bind,ro /etc/machine-id'
    incus snapshot create f1 fixed --stateful
    incus copy f1/fixed f2
    incus delete --force f1
    refused "did not get its own identity" incus start f2
    monitors 1
    incus delete f2
    incus start v1
    incus snapshot delete v1 plain
}

broken_moves() {
    local boot member
    boot=$(boot_id v1)
    count
    for member in m2 m1; do
        step "the agent of $member is killed during a move"
        killed_when $member "monitors 2" incus move v1 --target "$(has v1 L m1 && echo m2 || echo m1)"
        has_lost_nothing "$boot"
    done
}

faults() {
    # It would slow the rest down.
    [ ! -e m2.pid ] || kill "$(cat m2.pid)"

    step "a disk that shrinks stops the guest, with the reason"
    truncate -s 8M disk.raw
    incus stop --force v1
    incus config unset v1 migration.stateful
    incus config device add v1 more disk "source=$PWD/disk.raw"
    truncate -s 8M loop.raw
    incus config device add v1 device disk "source=$(losetup --find --show loop.raw)"
    # The same kernel, as an ELF file of the member.
    incus config set v1 vm.kernel=/job/vmlinux vm.initrd=/job/initrd.img vm.cmdline="$QUICK"
    incus start v1
    soon inside v1 "grep -qx 'root=/dev/vda2 rw console=ttyS0 $QUICK' /proc/cmdline"
    same "$(inside v1 'echo written | tee /dev/vdb >/dev/vdc; sync; cat /sys/block/vdc/serial')" incus_more
    same "$(head -qc 8 loop.raw disk.raw | xargs)" "written written"
    inside v1 'busybox blkdiscard /dev/vdb'
    same "$(awk '{ print $14 }' "/sys/block/$(losetup -nO NAME -j loop.raw | cut -d / -f 3)/stat") $(stat -c %b loop.raw)" "16384 0"
    refused "stop it first; the change was not saved" incus config device remove v1 more
    refused "cannot lose it while it runs" incus profile device remove default eth0
    incus profile create held
    incus profile device add held more disk "source=$PWD/disk.raw"
    refused "another machine uses it" incus launch --empty v2 --vm -c limits.memory=64MiB -d root,size=16MiB -p default -p held --target m1
    incus delete v2
    truncate -s 4M disk.raw
    inside v1 'dd if=/dev/vdc of=/dev/null bs=4096 skip=100 count=1 iflag=direct' || true
    soon has v1 s STOPPED
    soon sh -c 'grep -q "more has shrunk" /var/lib/m1/micro/*/vmm.log'
    soon reports "more has shrunk"

    step "a full disk of the member pauses it, and no write is lost"
    mkdir small
    mount -t tmpfs -o size=1M small small
    truncate -s 8M small/disk.raw
    incus config device remove v1 device
    incus config device set v1 more "source=$PWD/small/disk.raw"
    incus config set v1 limits.cpu=2
    incus start v1
    soon inside v1 '[ $(nproc) = 2 ]'
    inside v1 'cat /root/data /root/data >/dev/vdb; sync' &
    soon has v1 s FROZEN
    soon reports "no room for its disk more"
    mount -o remount,size=8M small
    incus start v1
    soon sh -c 'cat sent sent | cmp -n 2M - small/disk.raw'

    step "nothing is left of it"
    incus delete --force v1
    same "$(pgrep -c -x basalt-vmm || true) $(ls /var/lib/m?/micro | grep -c -- - || true)" "0 0"
}

for part in "$@"; do "$part"; done
