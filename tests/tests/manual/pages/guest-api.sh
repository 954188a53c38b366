# shellcheck shell=bash
launch c1 -c user.role=frontend
# The image has no curl, so the guest runs that of the host.
basalt config device add c1 programs disk source=/usr path=/host readonly=true
LIBRARIES=/host/lib/x86_64-linux-gnu
curl() { basalt exec c1 -- $LIBRARIES/ld-linux-x86-64.so.2 --library-path $LIBRARIES /host/bin/curl "$@"; }
page 'curl' retry prints frontend
