# shellcheck shell=bash
# In place of the unpacked package.
mkdir -p new/usr/bin
ln -s "$PROGRAMS/basalt" new/usr/bin/
page 'new/usr/bin/basalt'
page 'basalt query' prints "$MEMBER_PREFIX"
