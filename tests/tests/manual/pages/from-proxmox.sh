# shellcheck shell=bash
needs vm
allow qemu-img qemu-nbd zstd
interface eth1
page 'basalt network create lan'
qemu-img create -q -f qcow2 vm-100-disk-0.qcow2 16M
printf '%s\n' 'name: mail' 'memory: 256' 'scsi0: local:100/vm-100-disk-0.qcow2,size=16M' \
    'net0: virtio=BC:24:11:00:00:01,bridge=vmbr0' >100.conf
page 'for conf in'
basalt-image busybox.tar.gz
tar -C /srv -xf busybox.tar.gz rootfs
mkdir /srv/rootfs/etc/vzdump
echo 'hostname: wiki' > /srv/rootfs/etc/vzdump/pct.conf
tar -C /srv/rootfs -caf ct101.tar.zst .
page 'tar -xOf'
echo old >> /srv/rootfs/etc/hostname
page 'tar -C /srv/rootfs'
