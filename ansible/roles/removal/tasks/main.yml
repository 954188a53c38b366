---
- name: Make sure of the member's name
  ansible.builtin.assert:
    that: removal_name in removal_known or removal_others | length == 0
    fail_msg: the cluster has no member {{ removal_name }}, but {{ removal_others | join(', ') }}. Set basalt_name of the host {{ member }}
    quiet: true
  vars:
    removal_others: "{{ removal_known | difference(removal_staying | map('extract', hostvars, 'basalt_name') | list) }}"

- name: Make sure that OVN keeps a database
  ansible.builtin.assert:
    that: removal_centrals | length > 0 or member not in groups.basalt_ovn_central | default([])
    fail_msg: "{{ member }} has the only databases of OVN. Add other members to the group basalt_ovn_central, and run the playbook site"
    quiet: true

- name: Remove the member from the cluster
  basalt.cluster.member_removal:
    name: "{{ removal_name }}"
    machine_is_off: "{{ removal_machine_is_off }}"
    forget_data: "{{ forget_data | default(false) }}"
  when: inventory_hostname == basalt_first

- name: Remove the machine from OVN
  basalt.cluster.ovn_removal:
    member: "{{ removal_name }}"
    remaining: "{{ removal_centrals | map('extract', hostvars, 'basalt_address') | list }}"
  when: removal_centrals[:1] == [inventory_hostname]

- name: Note that it has been removed
  ansible.builtin.set_fact:
    removal_done: "{{ member }}"
