# shellcheck shell=bash
allow nft
nft 'add table inet filter'
nft 'add chain inet filter input { type filter hook input priority 0; }'
nft 'add chain inet filter forward { type filter hook forward priority 0; }'
page 'nft insert rule'
