# shellcheck shell=bash
needs vm
allow ssh-keygen
echo '#cloud-config' >web.yaml
ssh-keygen -q -t ed25519 -N '' -C '' -f key
read -r _ key <key.pub
replace AAAA... "$key"
page 'basalt create images:'
basalt create --empty --vm v1
page 'basalt config device add v1 seed'
