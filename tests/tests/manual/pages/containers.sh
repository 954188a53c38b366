# shellcheck shell=bash
page 'basalt launch'
mkdir -p /home/me
page 'basalt config set c1 raw.idmap'
