# shellcheck shell=bash
cluster 2
page 'basalt cluster list'
page 'basalt cluster set'
