# shellcheck shell=bash
needs ovn
basalt image copy images:debian/12 local: --alias debian
page 'basalt project create lab'
page 'basalt remote add'
basalt list
basalt remote switch local
page 'basalt --project lab profile set'

basalt config set "network.ovn.northbound_connection=tcp:$SERVERS:6641"
basalt network create uplink --type physical parent=eth2 ipv4.gateway=203.0.113.1/24 ipv4.ovn.ranges=203.0.113.100-203.0.113.199
basalt network create mesh --type ovn network=uplink
page 'basalt project set lab limits.networks'
page 'basalt project set lab limits.traffic'
page 'basalt project create dev'
basalt image delete debian --project lab
page 'basalt image copy'
basalt create debian c1
page 'basalt move c1'

basalt project create mirror
page 'basalt project set lab restricted.networks.reachable'
interface eth3
basalt network create lan --type bridge ipv4.address=none ipv6.address=none bridge.external_interfaces=eth3
page 'basalt project set lab restricted.networks.subnets'
page 'basalt project set lab restricted.devices'
page 'basalt project set lab restricted.images'
