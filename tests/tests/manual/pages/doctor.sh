# shellcheck shell=bash
cluster 2
# The members set up their tunnel a moment after the join.
page 'basalt doctor' retry
