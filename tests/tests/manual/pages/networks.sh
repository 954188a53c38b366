# shellcheck shell=bash
needs ovn
allow ovn-nbctl ovn-sbctl sysctl
page 'basalt network create lab'
basalt network set basaltbr0 ipv4.address=10.208.0.1/18
page 'basalt network forward create'
basalt network set basaltbr0 bridge.scope=member
page 'basalt network set basaltbr0 bridge.scope'

# The databases run beside the members, and eth1 carries the tunnels.
export OVN_NB_DB=unix:$TESTBED/ovn-central/nb.sock OVN_SB_DB=unix:$TESTBED/ovn-central/sb.sock
replace 192.0.2.1:664 "$SERVERS:664"
replace 'physical parent=eth1' 'physical parent=eth2'
page 'ovn-nbctl'
page 'basalt config set network.ovn'
basalt network acl create web
page 'basalt network info'
page 'basalt network doctor' retry

interface eth3
ip route add default via "$SERVERS"
replace external_interfaces=eth1 external_interfaces=eth3
page 'basalt network create lan'
launch web
page 'basalt config device override web'
ip link add br1 up type bridge
page 'basalt config device add c1 eth1'
page 'sysctl -w net.'
