# shellcheck shell=bash
mkdir -p /home/me
launch c1
page 'basalt config set c1 raw.idmap'
