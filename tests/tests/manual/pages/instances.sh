# shellcheck shell=bash
hosts 1
needs btrfs vm
# A directory pool could not limit the size.
basalt init --auto --name node1 --address 192.0.2.1:8443 --storage-driver btrfs --storage-size 30GiB
page 'basalt launch images:debian/12 web'
basalt stop --force v1
page 'basalt snapshot create web'
basalt-image app.tar.gz
page 'basalt image import'
page 'basalt profile create'
