# shellcheck shell=bash disable=SC2016
# A QEMU VM and a microVM on KVM and zvols. They start on different hosts, which work in parallel, and then change places.

small='--vm -c limits.memory=192MiB -c security.agent.metrics=false -d root,size=300MiB'

# boots VM HOST FILE...: its process has these files open.
boots() {
    local files file
    on "$2" "basalt -q start $1"
    files=$(on "$2" "ls -l /proc/$(pid_of "$2" "$1")/{exe,fd}")
    for file in kvm-vcpu /dev/zd "${@:3}"; do has "$files" "$file"; done
    interval=10 eventually is_online "$1"
}

add_disk() { on "$2" "basalt -q storage volume create default $1-data --type block size=16MiB --target $2; basalt -q storage volume attach default $1-data $1"; }

# migrates_live VM HOST: it has /root/data.
migrates_live() {
    local boot before after
    step "$1 migrates live while it writes"
    write_records "$1" /root/log
    eventually records "$1" /root/log
    boot=$(boot_id "$1")
    before=$(records "$1" /root/log)
    on h1 "basalt -q move $1 --target $2"
    runs_on "$1" "$2"
    eventually is_online "$1"
    same "the boot of $1" "$boot" "$(boot_id "$1")"
    inside "$1" 'sync; echo 3 >/proc/sys/vm/drop_caches'
    has_data "$1" /root/data
    after=$(records "$1" /root/log)
    [ "$after" -gt "$before" ] || fail "$1 had $before records, and has $after"
}

# trims VM HOST: what the guest discards on its second disk, which has 16 MiB, is freed in that zvol.
trims() {
    local used='zpool sync; zfs list -Hp -t volume -o volsize,referenced | awk "\$1 == 2^24 { print int(\$2 / 2^20) }"'
    # The kernel names disks in any order.
    inside "$1" 'ln -s $(sed -n "s/.* 16384 //p" /proc/partitions) /dev/data; cat /root/data /root/data >/dev/data; sync /dev/data'
    same "MiB in the zvol" 2 "$(on "$2" "$used")"
    inside "$1" 'busybox blkdiscard /dev/data'
    same "MiB in the zvol after a discard" 0 "$(on "$2" "$used")"
}

ignores_guests() {
    on "$1" 'udevadm trigger --action=add --settle /dev/zd*; found=$(udevadm info /dev/zd*; ls /dev/mapper /dev/zd*)
        ! grep -E "ID_FS_TYPE|^guest-|zd[0-9]+p" <<<"$found"'
}

vm_before() {
    step "a VM boots from a zvol, whose link udev has lost"
    # By BIOS: the emulator crashes when UEFI runs in a nested guest.
    on h1 "basalt -q create tiny v1 $small -c security.csm=true -c security.secureboot=false --target h1"
    add_disk v1 h1
    on h1 'udevadm settle; rm /dev/zvol/*/instances/*/disk'
    boots v1 h1 /dev/vhost-vsock
    write_data v1 /root/data
    trims v1 h1

    step "the host leaves an LVM volume group of the guest alone"
    on h1 'truncate -s 16M lvm; loop=$(losetup --find --show lvm); vgcreate -qq guest $loop; lvcreate -qq -an -Zn -l 1 guest 2>/dev/null
        udevadm settle; vgchange -qq -an guest; losetup --detach $loop; truncate -s 64K lvm; basalt -q file push lvm v1/root/lvm'
    inside v1 'cat /root/lvm >/dev/data; sync'
    ignores_guests h1
}

microvm_before() {
    step "a microVM boots from a zvol"
    on h2 "basalt -q create tiny m1 $small -c vm.engine=micro -c migration.stateful=true --target h2"
    boots m1 h2 basalt-vmm
    write_data m1 /root/data

    step "a fork has its memory, and its own identity"
    inside m1 'echo warm >/run/note'
    on h2 'basalt -q snapshot create m1 warm --stateful; basalt -q copy m1/warm f1 --target h2; basalt -q start f1'
    eventually is_online f1
    same "the fork" "warm f1 $(on h2 'basalt config get f1 volatile.eth0.hwaddr')" \
        "$(inside f1 'cat /run/note; hostname; cat /sys/class/net/enp5s0/address' | xargs)"
    has_data f1 /root/data
    on h2 'basalt -q delete --force f1; basalt -q snapshot delete m1 warm'
}

vm_after() {
    step "the VM has its volume, and an incremental backup of its zvols is restored byte for byte"
    inside v1 'head -c 65536 /dev/data | cmp - /root/lvm'
    ignores_guests h2
    on h2 'basalt -q backup key /etc/basalt/backup/nas.key >/dev/null
        mkdir /srv/nas; basalt -q backup target create nas dir path=/srv/nas --target h2
        basalt config set v1 backups.target=nas; basalt -q backup run nas v1'
    write_data v1 /root/newer
    inside v1 'busybox blkdiscard /dev/data; dd if=/root/newer of=/dev/data bs=1M seek=3 2>/dev/null; sync'
    on h2 'basalt -q stop v1 --timeout 300; basalt -q backup run nas v1; basalt -q backup restore nas v1 v2 --target h2'
    # By size: two volumes, and two root disks.
    on h2 'cd /dev/zvol; set -- $(zfs list -H -t volume -s volsize -o name | grep /instances/); [ $# = 4 ]; cmp $1 $2; cmp $3 $4'
}

microvm_after() {
    step "the microVM boots on its new host, and its discards reach a zvol"
    on h1 'basalt -q stop m1 --timeout 300; basalt config unset m1 migration.stateful'
    add_disk m1 h1
    boots m1 h1 basalt-vmm
    has_data m1 /root/data
    trims m1 h1
}

on h1 'basalt -q image import /job/tiny.tar --alias tiny'
via=h2 microvm_before &
vm_before
wait $!
migrates_live v1 h2
migrates_live m1 h1
via=h2 vm_after &
microvm_after
wait $!
