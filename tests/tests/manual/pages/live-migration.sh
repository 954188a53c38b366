# shellcheck shell=bash
cluster 2
launch web --target node1
page 'basalt move web'
basalt move web --target node1
page 'basalt move web --target node2 --max-downtime' retry
# A migration that is slow enough to be cancelled.
basalt storage set default rsync.bwlimit=10
basalt query -X POST '/1.0/instances/web?target=node1' -d '{"migration": true, "live": true}'
page 'basalt migration list' retry prints web
basalt storage unset default rsync.bwlimit
retry basalt move web --target node1
page 'basalt cluster evacuate'
page 'basalt cluster evacuate node1 --plan'
