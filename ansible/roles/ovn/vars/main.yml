---
ovn_centrals: "{{ groups.basalt_ovn_central | default([]) }}"
ovn_central_addresses: "{{ ovn_centrals | map('extract', hostvars, 'basalt_address') | list }}"
ovn_northbound: "{{ ovn_central_addresses | map('basalt.cluster.endpoint', 6641, 'ssl:') | join(',') }}"
ovn_southbound: "{{ ovn_central_addresses | map('basalt.cluster.endpoint', 6642, 'ssl:') | join(',') }}"
ovn_authority_file: /etc/ovn/authority.json
# The name in the certificate of the agents. No member can have it.
ovn_client_name: basalt_agents
ovn_tls_files: [/etc/ovn/authority.crt, /etc/ovn/host.crt, /etc/ovn/host.key]
ovn_central_variables: "{{ ovn_centrals | map('extract', hostvars) | list }}"
# The first host that has the authority, if any has.
ovn_issuer: "{{ (ovn_central_variables | selectattr('ovn_authority_found.stat.exists') | map(attribute='inventory_hostname') | list + ovn_centrals)[0] }}"
