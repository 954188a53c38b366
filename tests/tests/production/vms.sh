# shellcheck shell=bash disable=SC2016
# A QEMU VM on KVM, zvols and the kernel's vsock: live migration and backups.

step "a VM boots from a zvol"
# By BIOS: the emulator crashes when UEFI runs in a nested guest.
on h1 "basalt -q image import /job/tiny.tar --alias tiny
    basalt -q create tiny v1 $SMALL_VM -c security.csm=true -c security.secureboot=false --target h1
    basalt -q storage volume create default data --type block size=16MiB --target h1
    basalt -q storage volume attach default data v1"
# udev sometimes loses these links.
on h1 'udevadm settle; rm /dev/zvol/*/instances/*/disk; basalt -q start v1'
files=$(on h1 "ls -l /proc/$(pid_of h1 v1)/fd")
for file in kvm-vcpu /dev/zd /dev/vhost-vsock; do has "$files" $file; done
interval=10 eventually is_online v1
write_data v1 /root/data
trims v1 h1

step "the host leaves an LVM volume group of the guest alone"
on h1 'truncate -s 16M lvm; loop=$(losetup --find --show lvm); vgcreate -qq guest $loop; lvcreate -qq -an -Zn -l 1 guest 2>/dev/null
    udevadm settle; vgchange -qq -an guest; losetup --detach $loop; truncate -s 64K lvm; basalt -q file push lvm v1/root/lvm'
inside v1 'cat /root/lvm >/dev/sdb; sync'
ignores_guests() { on "$1" 'udevadm trigger --action=add --settle /dev/zd*; ! { udevadm info /dev/zd*; ls /dev/mapper /dev/zd*; } | grep -E "ID_FS_TYPE|^guest-|zd[0-9]+p"'; }
ignores_guests h1

step "it migrates live while it writes"
write_records v1 /root/log
eventually records v1 /root/log
migrates_live v1 h2
inside v1 'head -c 65536 /dev/sdb | cmp - /root/lvm'
ignores_guests h2
eventually on h1 '! zfs list -H -o name | grep /instances/'

step "an incremental backup of its zvols is restored byte for byte"
key=$(on h2 'basalt -q backup key /etc/basalt/backup/nas.key >/dev/null; base64 /etc/basalt/backup/nas.key')
on h1 "base64 -d <<<'$key' | install -D -m 600 /dev/stdin /etc/basalt/backup/nas.key"
on h2 'mkdir /srv/nas; basalt -q backup target create nas dir path=/srv/nas --target h2
    basalt config set v1 backups.target=nas; basalt -q backup run nas v1'
write_data v1 /root/newer
inside v1 'busybox blkdiscard /dev/sdb; dd if=/root/newer of=/dev/sdb bs=1M seek=3 2>/dev/null; sync'
on h2 'basalt -q stop v1 --timeout 300; basalt -q backup run nas v1; basalt -q backup restore nas v1 v2 --target h2'
# By size: two volumes, and two root disks.
on h2 'cd /dev/zvol; set -- $(zfs list -H -t volume -s volsize -o name | grep /instances/); [ $# = 4 ]; cmp $1 $2; cmp $3 $4'
