# shellcheck shell=bash
allow mknod
basalt network create lab ipv4.address=10.5.0.1/24
basalt profile device set default eth0 network=lab
mkdir /srv/data
launch c1
launch c2
page 'basalt config device add c1 data disk'
page 'basalt config device set c1 data shift'
# A running container would need the cgroup controller io, which a host with cgroup v1 lacks.
basalt stop c1
page 'basalt config device set c1 data limits'
basalt config device remove c1 data root
basalt start c1
basalt storage volume create default data
echo text | basalt storage volume file push --create-dirs - default data/public/file
page 'basalt config device add c1 shared'
# No driver has this number.
mknod /dev/ttyUSB0 c 60 0
mknod /dev/sdb b 60 0
page 'basalt config device add c1 modem'
page 'basalt config device add c1 web'
page 'basalt config device add c1 db'
page 'basalt config device override c1 eth0'
