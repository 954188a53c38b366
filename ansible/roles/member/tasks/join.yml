---
- name: Note that the new member has not run a container yet
  ansible.builtin.copy:
    content: ""
    dest: "{{ member_trial_mark }}"
    mode: "0644"
  when: member_is_new | bool and member_trial | bool
  register: member_trial_noted

- name: Create the cluster
  basalt.cluster.membership:
    name: "{{ basalt_name }}"
    address: "{{ member_endpoint }}"
  when: inventory_hostname == basalt_first

- name: Get a token
  ansible.builtin.command: basalt --quiet --remote local cluster token -- {{ basalt_name | quote }}
  delegate_to: "{{ basalt_first }}"
  register: member_token
  # It is of no use by itself, and a later one replaces it.
  changed_when: false
  when: member_is_new | bool and inventory_hostname != basalt_first

- name: Join the cluster
  basalt.cluster.membership:
    name: "{{ basalt_name }}"
    address: "{{ member_endpoint }}"
    token: "{{ member_token.stdout | default(omit) }}"
  when: member_is_new | bool and inventory_hostname != basalt_first
  throttle: 1
