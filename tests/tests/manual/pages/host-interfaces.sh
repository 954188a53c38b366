# shellcheck shell=bash
allow sysctl
launch c1
ip link add br1 up type bridge
page 'basalt config device add c1 eth1'
interface eth3
replace conf.eth1 conf.eth3
page 'sysctl -w net.'
