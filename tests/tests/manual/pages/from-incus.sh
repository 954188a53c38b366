# shellcheck shell=bash
needs incus
allow incus
basalt-image busybox.tar.gz
incus image import busybox.tar.gz --alias busybox
incus launch busybox web
replace 'address :8443' 'address :18443'
page 'incus config set'
page 'basalt remote add old'
