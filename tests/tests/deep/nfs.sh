#!/bin/bash
# Runs the tests of the driver `shared` on an NFS mount of this host's own server.
set -euo pipefail
modprobe -a nfsd fuse
# Btrfs can clone files, as ZFS 2.2 and XFS do.
truncate -s 30G /root/disk
mkfs.btrfs -q /root/disk
mkdir -p /srv/nfs /mnt/nfs
mount -o loop /root/disk /srv/nfs
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -o rw,sync,no_root_squash,no_subtree_check,fsid=0 127.0.0.1:/srv/nfs
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10
mount -t nfs4 -o vers=4.2,hard,lookupcache=none 127.0.0.1:/ /mnt/nfs
BASALT_EMULATED_HOST=1 BASALT_SHARED_SOURCE=/mnt/nfs exec /job/shared-* --include-ignored --nocapture directory::
