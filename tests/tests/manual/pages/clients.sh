# shellcheck shell=bash
allow incus
basalt create --empty web
page 'export INCUS_SOCKET'
page 'incus list' prints web
page 'source <(basalt completion'
basalt remote add prod "$(basalt trust token laptop)"
page 'basalt list prod:'
basalt image copy images:debian/12 local: --alias debian/12
echo 'config: {limits.cpu: "1"}' >web1.yaml
echo '#cloud-config' >cloud-init.yaml
page 'basalt launch debian/12'
