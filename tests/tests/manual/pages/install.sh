# shellcheck shell=bash
hosts 2
page 'basalt init'
on node2
page 'basalt cluster join'
# The members set up their tunnel a moment after the join.
page 'basalt doctor' retry
