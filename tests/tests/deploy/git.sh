#!/bin/bash
# The programs that `cargo install` has put into the folder PROGRAMS run a container, on a machine without the checkout.
installed=busybox-static,dnsmasq-base,lxc,netbase,nftables available=
. "$(dirname "$0")/machines.sh"

create m1
install "$PROGRAMS"/* "$(root_of m1)/usr/local/bin"
on m1 'systemd-run --quiet --service-type=notify --property=Delegate=yes basaltd
    basalt -q init --auto; basalt-image /tmp/busybox.tar.gz; basalt -q image import /tmp/busybox.tar.gz --alias busybox
    basalt -q launch busybox c1'
same "host name of the guest" c1 "$(on m1 'basalt exec c1 -- hostname')"
