# shellcheck shell=bash
cluster 3
needs btrfs
allow rsync
on node3
page 'ip address add'

systemctl stop basaltd
page 'rsync'
systemctl start basaltd
retry basalt storage create fast btrfs size=1GiB
page 'basalt storage set fast btrfs.mount_options'
page 'basalt storage unset fast'
page 'rm /var/lib/basalt/disks/'

retry launch web --target node3
is_recorded() { grep -q web "$BASALT_DIR"/storage-pools/default/instances/*/record.json; }
retry is_recorded
systemctl stop basaltd
on node1
page 'basalt cluster remove --force'
cp "$TESTBED/previous-output" token
on node3
page 'systemctl stop basaltd'
cat token
page 'basalt cluster join'
page 'basalt recover --start' typing 'Search another pool' 'no\n' 'Bring them back' 'yes\n'
retry basalt exec web -- true
basalt storage volume create default data --target node3

on node1
page 'basalt cluster evacuate node3  '
page 'basalt cluster evacuate'
