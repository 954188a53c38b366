# shellcheck shell=bash
cluster 3
basalt config set cluster.offline_threshold=5
launch web --target node1
page 'basalt config set web'
await-standby web
echo orders | basalt file push --create-dirs - web/srv/dump.sql
page 'basalt cluster fence node1'
cut-power
on node2
await_offline node1
page 'basalt cluster fence node1 --confirm'
RETRY_SECONDS=60 retry basalt exec web -- true
on node1
systemctl start basaltd
on node2
retry prints 'status: Online' basalt cluster show node1
page 'basalt storage volume file list' retry
prints orders cat dump.sql
