# shellcheck shell=bash
needs vm
# The VM is never started, so it takes no device from this machine.
basalt create --empty --vm v1
page 'basalt config device add'
