# shellcheck shell=bash disable=SC2016 # the page expands it
needs lxd
allow lxc openssl
basalt storage create fast dir
basalt-image busybox.tar.gz
lxc image import busybox.tar.gz --alias busybox
lxc network create lxdbr0 ipv4.address=10.77.0.1/24 ipv6.address=none
lxc profile device add default eth0 nic network=lxdbr0 name=eth0
lxc launch busybox web
lxc init busybox db
lxc storage volume create default data
basalt remote add old "$(lxc config trust add --quiet --name basalt)"
page 'basalt copy old:web'
basalt delete web
page 'basalt copy old:web'
basalt delete --force web db
basalt storage volume delete default data

lxc project create shop
lxc network acl create public
lxc profile create small
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -subj /CN=laptop -keyout laptop.key -out laptop.crt
lxc config trust add laptop.crt
page 'export BASALT_PROJECT'
lxc start web
# Both servers are on one host, so the bridge is handed over first.
page 'lxc stop --all'
page 'for n in $(names network-acls)'
is_refused_as_existing() { [[ $("$@" 2>&1) == 'Error: Network "lxdbr0" already exists' ]]; }
page 'for n in $(names networks' is_refused_as_existing
page 'running='
basalt start --all
page 'basalt query'
basalt project show shop
basalt network acl show public
basalt profile show small
basalt storage volume show default data
basalt exec web -- true
prints laptop basalt trust list
