# shellcheck shell=bash
needs vm
small_vms
basalt launch --empty --vm v1
page 'basalt console v1' typing Ctrl-A '\001q'
page 'basalt console v1 --vga' serves 'Open this address'
page 'basalt console v1 --type vnc' retry serves 'open this socket'
page 'basalt console v1 --force' typing Ctrl-A '\001q'
page 'basalt console v1 --type vnc' retry serves 'open this socket'
page 'basalt console v1 --type vnc --port' retry serves 127.0.0.1:5901
