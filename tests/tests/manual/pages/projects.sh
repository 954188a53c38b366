# shellcheck shell=bash
needs ovn
basalt image copy images:debian/12 local: --alias debian
page 'basalt project create lab'
page 'basalt image copy'

basalt config set "network.ovn.northbound_connection=tcp:$SERVERS:6641"
basalt network create uplink --type physical parent=eth2 ipv4.gateway=203.0.113.1/24 ipv4.ovn.ranges=203.0.113.100-203.0.113.199
basalt network create mesh --type ovn network=uplink
page 'basalt project create dev'
basalt create debian c1
page 'basalt move c1'
