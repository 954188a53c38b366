---
- name: Install the switch and the controller
  ansible.builtin.import_role:
    name: basalt.cluster.packages
  vars:
    packages_start: false
    packages_names: [ethtool, openssl, openvswitch-switch, ovn-host]

- name: Certificates
  ansible.builtin.import_tasks: certificates.yml

- name: Databases
  ansible.builtin.import_tasks: central.yml
  when: inventory_hostname in ovn_centrals

- name: Chassis
  ansible.builtin.import_tasks: chassis.yml
