# shellcheck shell=bash
cluster 2
needs btrfs
allow mkfs.ext4 tune2fs
page 'basalt storage create'
page 'basalt storage set fast'
mkfs.ext4 -q -I 256 /dev/sdb1 16M
page 'tune2fs'
