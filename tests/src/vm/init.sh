#!/bin/sh
# Runs the program `run` of the second disk, and turns the machine off. There is no other service than udev, which loads
# drivers and makes the links to the devices of ZFS.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t securityfs securityfs /sys/kernel/security
mount -t tmpfs tmpfs /run
mount -t cgroup2 cgroup /sys/fs/cgroup
mkdir -p /dev/pts /dev/shm /run/lock
mount -t devpts devpts /dev/pts
ip link set lo up
/lib/systemd/systemd-udevd --daemon
udevadm trigger --action=add
modprobe -q -a zfs loop btrfs
udevadm settle
mount -o ro /dev/vdb /job
cd /root
/job/run
echo "== ended with $?"
sync
echo o >/proc/sysrq-trigger
sleep 60
