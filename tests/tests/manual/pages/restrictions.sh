# shellcheck shell=bash
basalt project create lab
page 'basalt project set lab restricted=true'
basalt project create mirror
page 'basalt project set lab restricted.networks.reachable'
page 'basalt project set lab restricted.devices'
page 'basalt project set lab restricted.images'
interface eth3
basalt network create lan --type bridge ipv4.address=none ipv6.address=none bridge.external_interfaces=eth3
page 'basalt project set lab restricted.networks.subnets'
