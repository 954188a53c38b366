#!/bin/bash
# Runs one monitor and one OSD with cephx, and creates the file `ready` once the OSD is up.
#   run.sh DIRECTORY ADDRESS:PORT USER [manager]
set -euo pipefail
cd "$1"
fsid=$(cat /proc/sys/kernel/random/uuid)
export CEPH_CONF=$PWD/ceph.conf
cat >ceph.conf <<END
[global]
fsid = $fsid
mon host = v2:$2
keyring = $PWD/keyring
run dir = $PWD
crash dir = $PWD
admin socket =
mgr stats period = 1
mgr tick period = 1
log file = /dev/null
osd pool default size = 1
osd crush chooseleaf type = 0
[mon]
mon cluster log to file = false
mon data = $PWD/mon
mon data avail crit = 0
mon allow pool delete = true
paxos propose interval = 0.01
paxos min wait = 0.001
mgr initial modules =
[mgr]
public addr = ${2%:*}
[osd]
public addr = ${2%:*}
osd data = $PWD/osd
osd objectstore = memstore
memstore device bytes = 8589934592
END
# Runs a program that ends with this script, even if that is killed.
child=(setpriv --pdeathsig KILL)
mkdir osd
ceph-authtool -C keyring -g -n mon. --cap mon 'allow *'
ceph-authtool keyring -g -n osd.0 --cap mon 'allow profile osd' --cap osd 'allow *'
ceph-authtool keyring -g -n mgr.a --cap mon 'allow profile mgr' --cap osd 'allow *'
ceph-authtool keyring -g -n client.admin --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
ceph-authtool keyring -g -n "client.$3" --cap mon 'profile rbd' --cap osd 'profile rbd'
monmaptool --create --fsid "$fsid" --addv a "[v2:$2]" monmap
ceph-mon -i a --mkfs --monmap monmap --keyring keyring
"${child[@]}" ceph-mon -i a -f &
ceph-osd -i 0 --mkfs --osd-uuid "$fsid" --no-mon-config
"${child[@]}" ceph osd create "$fsid"
"${child[@]}" ceph-osd -i 0 -f &
echo $! >osd.pid
if [[ ${4:-} == manager ]]; then "${child[@]}" ceph-mgr -i a -f & fi
until [[ $("${child[@]}" ceph osd stat) == *" 1 up"* ]]; do sleep 1; done
touch ready
wait -n
