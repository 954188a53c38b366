# shellcheck shell=bash
needs ovn
allow ovn-nbctl ovn-sbctl
# The databases run beside the members, and eth1 carries the tunnels.
export OVN_NB_DB=unix:$TESTBED/ovn-central/nb.sock OVN_SB_DB=unix:$TESTBED/ovn-central/sb.sock
replace 192.0.2.1:664 "$SERVERS:664"
replace 'physical parent=eth1' 'physical parent=eth2'
page 'ovn-nbctl'
page 'basalt config set network.ovn'
page 'basalt network create backend'
prints CREATED basalt network peer list mesh
page 'basalt network info'
page 'basalt network doctor' retry
