#!/bin/bash
# Runs Ceph's S3 server with one monitor and one OSD, which keeps its data in memory.
#   run.sh DIRECTORY ADDRESS:PORT KEY SECRET
# DIRECTORY contains server.pem, with the certificate and its key. Run this in a network namespace of its own.
set -euo pipefail
cd "$1"
fsid=$(cat /proc/sys/kernel/random/uuid)
export CEPH_CONF=$PWD/ceph.conf
cat >ceph.conf <<END
[global]
fsid = $fsid
mon host = v2:127.0.0.1:3300
public addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
run dir = $PWD
crash dir = $PWD
admin socket =
log file = $PWD/\$name.log
mon cluster log to file = false
mon data = $PWD/mon
mon data avail crit = 0
paxos propose interval = 0.01
paxos min wait = 0.001
osd data = $PWD/osd
osd objectstore = memstore
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg num = 1
rgw data = $PWD
rgw frontends = beast tcp_nodelay=1 ssl_endpoint=$2 ssl_certificate=$PWD/server.pem
# Short pages, so that clients have to continue their listings.
rgw max listing results = 3
END
# Runs a program that ends with this script, even if that is killed.
child=(setpriv --pdeathsig KILL)
mkdir osd
monmaptool --create --fsid "$fsid" --addv a '[v2:127.0.0.1:3300]' monmap
ceph-mon -i a --mkfs --monmap monmap
"${child[@]}" ceph-mon -i a -f &
ceph-osd -i 0 --mkfs --osd-uuid "$fsid" --no-mon-config
"${child[@]}" ceph osd new "$fsid"
"${child[@]}" ceph-osd -i 0 -f &
"${child[@]}" radosgw-admin user create --uid test --display-name test --access-key "$3" --secret "$4"
"${child[@]}" radosgw -f &
wait -n
