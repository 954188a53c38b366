# shellcheck shell=bash
cluster 2
page 'basalt doctor'
