---
- name: Look for an agent that was installed by hand
  ansible.builtin.stat:
    path: /usr/local/bin/basaltd
    get_checksum: false
  register: member_by_hand

- name: Leave such an agent to the upgrade
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} has /usr/local/bin/basaltd: run the playbook upgrade first, which replaces it with the package"
  when: member_by_hand.stat.exists

- name: Install the agent
  ansible.builtin.import_role:
    name: basalt.cluster.packages
  vars:
    packages_start: true
    packages_names: >-
      {{ member_own_packages + member_packages
         + (member_machine_packages if member_virtual_machines | bool else [])
         + (['btrfs-progs'] if member_storage_driver == 'btrfs' else [])
         + (['busybox-static'] if member_trial | bool else []) }}

- name: Configure the agent
  ansible.builtin.template:
    src: basaltd.toml.j2
    dest: /etc/basalt/basaltd.toml
    mode: "0644"
    backup: true
    validate: basaltd --config %s --check-config
  register: member_configured

# One at a time, so that the cluster keeps its majority.
- name: Run the agent
  basalt.cluster.service:
    name: basaltd
    # It looks for QEMU and the tools of Btrfs and Ceph when it starts.
    files: "{{ ['/etc/basalt/basaltd.toml', '/bin/btrfs', '/usr/bin/qemu-img'] + (['/usr/bin/rbd'] if storage_client_rbd is defined else []) }}"
    pending: "{{ member_configured is changed or packages_installed is changed or not storage_client_rbd.stat.exists | default(true) }}"
  throttle: 1

- name: Create or join the cluster
  ansible.builtin.import_tasks: join.yml

- name: Configure the member
  basalt.cluster.member:
    name: "{{ basalt_name }}"
    roles: "{{ member_roles | default(omit) }}"
    failure_domain: "{{ member_failure_domain | default(omit) }}"
    config: "{{ member_config }}"
  when: member_roles is defined or member_failure_domain is defined or member_config | length > 0

- name: Configure the cluster
  basalt.cluster.config:
    config: "{{ member_cluster_config }}"
  when: inventory_hostname == basalt_first and member_cluster_config | length > 0

- name: Create the first pool and bridge
  basalt.cluster.first_resources:
    driver: "{{ member_storage_driver }}"
    pool_config: "{{ member_storage_config }}"
    bridge_config: "{{ member_bridge_config }}"
  when: inventory_hostname == basalt_first

- name: Try a container
  ansible.builtin.import_tasks: trial.yml
  when: member_trial | bool
