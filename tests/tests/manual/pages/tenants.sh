# shellcheck shell=bash
needs btrfs
page 'basalt storage create'
page 'basalt project create'
page 'basalt --project acme profile set'
page 'basalt image copy'
page 'basalt auth group create'
page 'basalt remote add'
prints RUNNING basalt list
basalt remote switch local
page 'basalt project info'
page 'basalt auth identity disable'
prints STOPPED basalt list --project acme
page 'basalt project delete'
