# shellcheck shell=bash
needs ovn
allow ovn-nbctl
basalt network set basaltbr0 ipv4.address=10.208.0.1/18
launch web -d eth0,ipv4.address=10.208.0.20
page 'basalt list web' retry prints 10.208.0.20
page 'basalt network forward create basaltbr0 192.0.2.1'
page 'curl' retry prints '<h1>web</h1>'
page 'basalt network forward port add basaltbr0 192.0.2.1 tcp 2222'

ovn-nbctl --db "unix:$TESTBED/ovn-central/nb.sock" set-connection "ptcp:6641:$SERVERS"
basalt config set "network.ovn.northbound_connection=tcp:$SERVERS:6641"
basalt network create uplink --type physical parent=eth2 ipv4.gateway=203.0.113.1/24 ipv4.ovn.ranges=203.0.113.100-203.0.113.199
basalt network create mesh --type ovn network=uplink ipv4.address=10.30.0.1/24
launch web1 --network mesh -d eth0,ipv4.address=10.30.0.11
page 'basalt network load-balancer create'
page 'basalt network load-balancer info' retry prints online
