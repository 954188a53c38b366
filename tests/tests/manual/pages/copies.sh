# shellcheck shell=bash
cluster 2
launch web --target node1
basalt storage volume create default data --target node1
basalt storage volume attach default data web /srv
basalt snapshot create web before
page 'basalt copy web web2'
basalt storage volume show default web2-data
page 'basalt copy web web5'
page 'basalt copy web web2 --refresh'
page 'basalt storage set default'
