# shellcheck shell=bash
cluster 2
launch web
page 'basalt config set web'
