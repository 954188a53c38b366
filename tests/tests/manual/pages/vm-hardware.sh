# shellcheck shell=bash
needs vm
small_vms
launch v1 --vm
RETRY_SECONDS=240 retry basalt exec v1 -- true
page 'basalt stop'
