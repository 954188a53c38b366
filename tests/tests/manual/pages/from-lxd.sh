# shellcheck shell=bash
needs lxd
allow lxc
basalt-image busybox.tar.gz
lxc image import busybox.tar.gz --alias busybox
lxc launch busybox web
replace 'address :8443' 'address :18443'
page 'lxc config set'
page 'basalt remote add old'
