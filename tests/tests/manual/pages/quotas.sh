# shellcheck shell=bash
needs ovn
basalt project create lab -c restricted=true
page 'basalt --project lab profile set'
page 'basalt project set lab limits.traffic'

basalt config set "network.ovn.northbound_connection=tcp:$SERVERS:6641"
basalt network create uplink --type physical parent=eth2 ipv4.gateway=203.0.113.1/24 ipv4.ovn.ranges=203.0.113.100-203.0.113.199
page 'basalt project set lab limits.networks'
