#!/bin/bash
# Runs tests of the driver `shared` on this host's own NFS server. The arguments select them.
set -euo pipefail
modprobe -a nfsd fuse
# Btrfs can clone files, as ZFS 2.2 and XFS do.
truncate -s 30G /root/disk
mkfs.btrfs -q /root/disk
mkdir -p /srv/nfs /mnt/nfs /mnt/remote
mount -o loop /root/disk /srv/nfs
ip netns add remote
ip link add remote type veth peer name eth0 netns remote
ip address add 10.99.0.1/24 dev remote
ip link set remote up
ip -n remote address add 10.99.0.2/24 dev eth0
ip -n remote link set eth0 up
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -o rw,sync,no_root_squash,no_subtree_check,fsid=0 {127.0.0.1,10.99.0.2}:/srv/nfs
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10 --lease-time 20
options=vers=4.2,hard,lookupcache=none
mount -t nfs4 -o $options 127.0.0.1:/ /mnt/nfs
# A second client, whose link can be cut. The server distinguishes clients by their host names.
nsenter --net=/run/netns/remote unshare --uts sh -ec "hostname remote; mount -t nfs4 -o $options 10.99.0.1:/ /mnt/remote"
BASALT_EMULATED_HOST=1 BASALT_SHARED_SOURCE=/mnt/nfs exec /job/shared-* --include-ignored --nocapture "$@"
