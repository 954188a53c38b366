---
# The first play may have had no hosts: with --limit, with the name of a group, or in a cluster of one.
- name: Make sure that the cluster has removed it
  ansible.builtin.assert:
    that: inventory_hostname in groups.basalt | map('extract', hostvars) | selectattr('removal_done', 'defined') | map(attribute='removal_done') | list
    fail_msg: no other member has removed {{ inventory_hostname }}. Name one host, of several, and run without --limit
    quiet: true

# The machine must not come back as a member, a database server or a chassis. Its storage pools stay as they are.
- name: Look for the services  # noqa: command-instead-of-module
  ansible.builtin.command: systemctl list-unit-files --state=enabled --no-legend basaltd.service ovn-central.service ovn-host.service basalt-*.timer
  register: removal_units
  changed_when: false
  failed_when: false
  check_mode: false

- name: Stop the services
  ansible.builtin.systemd:
    name: "{{ item.split()[0] }}"
    state: stopped
    enabled: false
  loop: "{{ removal_units.stdout_lines }}"

- name: Delete its state and keys
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /var/lib/basalt/raft
    - /var/lib/basalt/identity
    - /var/lib/ovn/ovnnb_db.db
    - /var/lib/ovn/ovnsb_db.db
    - /etc/ovn/authority.json
    - /etc/ovn/host.key
