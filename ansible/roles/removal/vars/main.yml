---
removal_known: "{{ hostvars[basalt_first].preflight_findings.agent.members | default({}) | list }}"
removal_name: "{{ hostvars[member].basalt_name | default(member if member in removal_known else hostvars[member].inventory_hostname_short) }}"
removal_staying: "{{ groups.basalt | reject('eq', member) | list }}"
removal_centrals: "{{ groups.basalt_ovn_central | default([]) | reject('eq', member) | list }}"
