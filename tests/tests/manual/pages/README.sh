# shellcheck shell=bash
hosts 1
ip route add default via "$SERVERS"
page 'basalt init --auto'
