# shellcheck shell=bash
cluster 2
# With this file, a local directory is accepted in place of the mount.
mkdir -p /mnt/guests/basalt
touch /mnt/guests/basalt/one-kernel
# The instance starts on the first member.
basalt cluster set node2 scheduler.instance=manual
page 'basalt storage create'
