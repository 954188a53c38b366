# shellcheck shell=bash
hosts 2
page 'basalt init'
on node2
page 'basalt cluster join'
