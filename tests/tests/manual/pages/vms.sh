# shellcheck shell=bash
needs vm
small_vms
# Emulated VMs that boot with two CPUs sometimes hang.
replace limits.cpu=2 limits.cpu=1
page 'basalt launch'
page 'basalt exec' RETRY_SECONDS=240 retry
page 'basalt console' typing Ctrl-A '\001q'
