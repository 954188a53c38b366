# shellcheck shell=bash
launch web
echo '127.0.0.1 localhost' | basalt file push - web/etc/hosts
basalt snapshot create web before
basalt storage volume create default data
echo orders | basalt storage volume file push - default data/dump.sql
basalt storage volume snapshot create default data before
page 'basalt file list'
rm hosts dump.sql
mkdir /mnt/nas
basalt backup key /etc/basalt/backup/nas.key
basalt backup target create nas dir path=/mnt/nas --target node1
basalt backup run nas web
basalt backup run nas default/data
replace web/20261123-000000 "$(basalt backup list nas web --format csv | grep -om1 'web/[-0-9]*')"
page 'basalt backup file list'
