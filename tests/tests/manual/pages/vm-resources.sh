# shellcheck shell=bash
needs vm
small_vms
basalt launch --empty --vm v1
page 'basalt config set v1'
