# shellcheck shell=bash
hosts 1
needs btrfs vm
basalt init --auto --name node1 --address 192.0.2.1:8443 --storage-driver btrfs --storage-size 100GiB
truncate -s 1M virtio-win.iso Win11.iso debian-12.iso
page 'basalt storage volume import'
page 'basalt console' serves 'Open this address'
# No system runs in it that would release the NIC.
basalt stop --force win
page 'basalt config device remove win setup'
page 'basalt create v1'
page 'basalt config device remove win tpm'
