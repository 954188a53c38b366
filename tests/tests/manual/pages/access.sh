# shellcheck shell=bash
page 'basalt project create acme'
basalt project create lab -c restricted=true
page 'basalt auth group create auditors'
page 'basalt auth identity-provider-group create'
