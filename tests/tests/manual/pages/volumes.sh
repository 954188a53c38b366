# shellcheck shell=bash
hosts 1
needs btrfs
# A directory pool could not limit the size.
basalt init --auto --name node1 --address 192.0.2.1:8443 --storage-driver btrfs --storage-size 30GiB
basalt storage create fast btrfs size=30GiB
launch web
launch worker
page 'basalt storage volume create'
echo orders >dump.sql
page 'basalt storage volume file push'
page 'basalt storage volume snapshot create'
basalt stop worker
page 'basalt storage volume snapshot restore'
page 'basalt storage volume copy'
