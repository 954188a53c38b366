# shellcheck shell=bash
cluster 2
allow openssl
basalt storage create fast dir
launch web
page 'basalt info web'
page 'basalt history web'
replace 192.0.2.11 192.0.2.1
page 'openssl req'
page 'basalt config set core.metrics_address'
