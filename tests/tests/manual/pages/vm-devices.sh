# shellcheck shell=bash
hosts 1
needs btrfs vm
basalt init --auto --name node1 --address 192.0.2.1:8443 --storage-driver btrfs --storage-size 100GiB
basalt create --empty --vm v1
basalt network create lan
basalt storage volume create default more --type block size=16MiB
basalt storage volume create default data
mkdir /srv/www
truncate -s 16M /dev/sdb /srv/setup.iso
page 'basalt config device add v1 more'
# The next section begins with a VM that has the root disk of its profile.
basalt create --empty --vm v2
replace 'override v1 root io' 'override v2 root io'
page 'basalt config set v1 security.csm'
basalt config device remove v1 eth0
page 'basalt config device set v1 setup'
page 'basalt config device add v1 tpm'
