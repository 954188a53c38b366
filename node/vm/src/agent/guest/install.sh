#!/bin/sh
# Makes a guest with systemd start its host's agent at each boot. Run it in the mounted share.
set -eu
here=$(dirname "$0")
[ -d /run/systemd/system ] || { echo "this guest does not run systemd" >&2; exit 1; }
install -D -m 644 "$here/systemd/incus-agent.service" /etc/systemd/system/incus-agent.service
install -D -m 755 "$here/systemd/incus-agent-setup" /usr/local/lib/incus-agent-setup
install -D -m 644 "$here/udev/99-incus-agent.rules" /etc/udev/rules.d/99-incus-agent.rules
systemctl daemon-reload
systemctl enable --now incus-agent.service
