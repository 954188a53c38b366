---
# Makes a cluster of the hosts in the group basalt, or adds those that are not members yet.
- name: Check the hosts
  ansible.builtin.import_playbook: preflight.yml

- name: Set up the members
  hosts: basalt
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Prepare the machine
      ansible.builtin.import_role:
        name: basalt.cluster.host

    - name: Set up OVN
      ansible.builtin.import_role:
        name: basalt.cluster.ovn
      when: groups.basalt_ovn_central | default([]) | length > 0

    # A joining member opens all pools.
    - name: Set up the clients of shared storage
      ansible.builtin.import_role:
        name: basalt.cluster.storage_client

    - name: Make it a member
      ansible.builtin.import_role:
        name: basalt.cluster.member

    - name: Connect the cluster to OVN
      ansible.builtin.import_role:
        name: basalt.cluster.ovn
        tasks_from: connect
      when: groups.basalt_ovn_central | default([]) | length > 0

- name: Set up monitoring
  hosts: basalt_monitoring
  any_errors_fatal: true
  vars:
    basalt_first: "{{ hostvars[groups.basalt[0]].basalt_first }}"
  roles:
    - basalt.cluster.monitoring

- name: Set up backups
  hosts: basalt
  gather_facts: false
  any_errors_fatal: true
  roles:
    - basalt.cluster.backup
