# shellcheck shell=bash
needs vm
small_vms
page 'basalt storage set'
