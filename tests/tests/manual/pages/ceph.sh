# shellcheck shell=bash
needs ceph
allow ceph rbd ceph-authtool
export CEPH_CONF=$TESTBED/ceph/ceph.conf
ceph auth rm client.basalt
page 'ceph osd pool create'
ceph-authtool "$TESTBED/ceph/keyring" --import-keyring ceph.client.basalt.keyring
page 'basalt storage create'
retry basalt storage volume create shared data
