# shellcheck shell=bash disable=SC1091,SC2016,SC2034,SC2154
# Emulated hosts, for run.sh. Host hN has the address 10.99.0.N, and a spare disk /dev/vdc that outlives a reinstallation.
. "$here/../deploy/checks.sh"
patience=400 interval=3

# on HOST COMMAND: runs lines of bash there.
on() {
    timeout 900 ssh -q -F none -i "$IMAGE/login" -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o BatchMode=yes \
        -o ConnectTimeout=60 -o ServerAliveInterval=20 -o KexAlgorithms=curve25519-sha256 \
        -o ControlMaster=auto -o ControlPersist=yes -S "$WORK/$1.ssh" "root@10.99.0.${1#h}" "set -euo pipefail; $2" </dev/null
}

# on_both FUNCTION: calls it for h1 and h2 at once.
on_both() {
    "$1" h2 &
    local other=$!
    "$1" h1
    wait $other
}

disconnect() { ssh -q -S "$WORK/$1.ssh" -O exit "$1" 2>/dev/null || true; }

# power_on HOST [OPTION...]. Nested guests last only with one CPU, without nested paging, and with Debian's own QEMU.
power_on() {
    local at=$WORK/$1 address=10.99.0.${1#h}::10.99.0.254:255.255.255.0::eth0:off
    [ -p "$at.in" ] || mkfifo "$at".{in,out}
    "$IMAGE/emulator/usr/bin/qemu-system-x86_64" -accel tcg,tb-size=1024 -machine q35 -cpu EPYC,+svm -m 3072 -nodefaults -display none \
        -kernel "$IMAGE/kernel" -initrd "$IMAGE/initrd" -serial "file:$at.console" -monitor "pipe:$at" \
        -append "$KERNEL_ARGUMENTS program=/sbin/init kvm_amd.npt=0 net.ifnames=0 ip=$address systemd.hostname=$1" \
        -drive "if=virtio,cache=unsafe,file=$at.root" -drive "if=virtio,format=raw,readonly=on,file=$state/job" \
        -drive "if=virtio,cache=unsafe,file=$at.spare" -device virtio-rng-pci \
        -netdev "tap,id=lan,ifname=$1,script=no,downscript=no" -device "virtio-net-pci,netdev=lan,romfile=,mac=02:00:00:00:00:0${1#h}" \
        -pidfile "$at.pid" "${@:2}" >"$at.qemu" 2>&1 &
    sleep 2
    [ -e "$at.pid" ] || kill -0 $! || fail "$(cat "$at.qemu")"
    eventually on "$1" true
}

cut_power() {
    disconnect "$1"
    echo quit >"$WORK/$1.in"
    interval=0.2 eventually test ! -e "$WORK/$1.pid"
}

has_rebooted() { disconnect "$1" && on "$1" "! grep $2 /proc/sys/kernel/random/boot_id"; }

reboot_host() {
    local before
    before=$(on "$1" 'cat /proc/sys/kernel/random/boot_id; systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 systemctl reboot')
    eventually has_rebooted "$1" "$before"
    on "$1" 'systemctl is-system-running --wait --quiet || { systemctl --failed; false; }'
}

# install_host HOST: boots a new system disk, and installs the packages.
install_host() {
    qemu-img create -q -f qcow2 -F raw -b "$IMAGE/root.ext4" "$WORK/$1.root"
    [ -e "$WORK/$1.spare" ] || qemu-img create -q -f qcow2 "$WORK/$1.spare" 4G
    power_on "$1"
    # Raft, udev and the agent's test of KVM have deadlines that an emulated host misses. Nothing else differs from the packages.
    on "$1" 'mkdir /etc/basalt
        printf "%s\n" "heartbeat_ms = 2000" "election_min_ms = 15000" "election_max_ms = 20000" >/etc/basalt/basaltd.toml
        echo DefaultDeviceTimeoutSec=600 >>/etc/systemd/system.conf
        mkdir /etc/systemd/system/basaltd.service.d
        printf "[Service]\nExecStartPre=/bin/sh /root/trust-kvm\n" >/etc/systemd/system/basaltd.service.d/kvm.conf
        cat >/root/trust-kvm <<"END"
mkdir -p /run/basalt
echo "{\"boot\": \"$(cat /proc/sys/kernel/random/boot_id)\", \"works\": true, \"at\": 0}" >/run/basalt/kvm.json
END
        [ ! -x /sbin/zgenhostid ] || zgenhostid
        dpkg --force-confold --install /job/*.deb >/root/dpkg.log 2>&1 || { cat /root/dpkg.log; false; }
        systemctl is-active --quiet basaltd basalt-guests'
}

join_cluster() {
    on "$1" "basalt -q cluster join $(on h1 "basalt -q cluster add $1 | tail -n 1") --address 10.99.0.${1#h}:8443"
    eventually on "$1" "basalt storage info default --target $1"
}

save() {
    disconnect "$1"
    echo 'savevm ready' >"$WORK/$1.in"
    cut_power "$1"
    mv "$WORK/$1".{root,spare} "$state"
}

resume() {
    cp "$state/$1".{root,spare} "$WORK"
    power_on "$1" -loadvm ready
    on "$1" "date --set=@$EPOCHREALTIME >/dev/null"
}
