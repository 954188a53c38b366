# shellcheck shell=bash
launch web
launch client
retry basalt exec client -- ping -c 1 -W 1 web.basalt
page 'basalt network acl create'
retry prints '<h1>web</h1>' basalt exec client -- wget -qO- http://web.basalt
retry basalt exec web -- ping -c 1 -W 1 client.basalt
prints rejected basalt exec client -- sh -c 'ping -c 1 -W 1 web.basalt || echo rejected'
page 'basalt network acl rule add web-server ingress action=allow protocol=tcp destination_port=22'
page 'basalt network address-set create'
basalt network create lab
page 'basalt network set lab'
