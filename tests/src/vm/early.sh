#!/bin/busybox sh
# The first program of the machine: finds its disk, and starts what is there.
b=/bin/busybox
$b mkdir -p /dev /root
$b mount -t devtmpfs dev /dev
while read -r module; do $b insmod "/modules/$module"; done </modules/order
tries=0
while [ ! -b /dev/vda ] && [ $tries -lt 200 ]; do $b sleep 0.05; tries=$((tries + 1)); done
$b mount -t ext4 -o noatime /dev/vda /root && $b mount -o move /dev /root/dev
# A kernel argument.
exec $b switch_root /root "$program"
