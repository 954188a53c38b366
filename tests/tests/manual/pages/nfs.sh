# shellcheck shell=bash
# With this file, a local directory is accepted in place of the mount.
mkdir -p /mnt/guests/basalt
touch /mnt/guests/basalt/one-kernel
page 'basalt storage create'
