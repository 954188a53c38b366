# shellcheck shell=bash
interface eth3
ip route add default via "$SERVERS"
replace external_interfaces=eth1 external_interfaces=eth3
page 'basalt network create lan'
launch web
page 'basalt config device override web'
basalt network create lab bridge.scope=member
page 'basalt network set lab ipv4.routes'
page 'basalt network create wide'
page 'basalt network set lab bridge.scope'
