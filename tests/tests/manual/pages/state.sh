# shellcheck shell=bash
cluster 3
page 'basaltd --save-state'
page 'basalt cluster rotate-ca'
basalt config set cluster.offline_threshold=5
cut-power
on node2
cut-power
on node3
page 'systemctl stop basaltd'
await_offline node1
page 'basalt cluster fence'
