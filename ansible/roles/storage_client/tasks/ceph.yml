---
- name: Refuse variables that are missing or wrong
  ansible.builtin.assert:
    that:
      - storage_client_ceph_conf is search('=')
      - storage_client_ceph_key | trim is match('[A-Za-z0-9+/]+=*$')
      - storage_client_ceph_pool is match('[A-Za-z0-9][A-Za-z0-9_.-]*$')
      - storage_client_ceph_user is match('(?!client[.])[A-Za-z0-9][A-Za-z0-9_.-]*$')
      - storage_client_ceph_cluster_name is match('[A-Za-z0-9][A-Za-z0-9_.-]*$')
    fail_msg: >-
      set storage_client_ceph_conf to the text of ceph.conf, storage_client_ceph_key to the output of `ceph auth get-key`,
      and storage_client_ceph_pool to an OSD pool. Names may have letters, digits and - _ . and the user is named without `client.`
    quiet: true

- name: Look for FUSE
  ansible.builtin.stat:
    path: /dev/fuse
  register: storage_client_fuse

- name: Stop without FUSE
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} has no /dev/fuse: add fuse to host_kernel_modules"
  when: not storage_client_fuse.stat.exists and not (ansible_check_mode and 'fuse' in host_kernel_modules | default([]))

- name: Look for Ceph's client
  ansible.builtin.stat:
    path: /usr/bin/rbd
    get_checksum: false
  register: storage_client_rbd

- name: Read the version of QEMU
  ansible.builtin.command:
    argv: [dpkg-query, --show, '--showformat=${db:Status-Status}=${Version}\n', qemu-system-common, qemu-utils]
  register: storage_client_qemu
  changed_when: false
  failed_when: storage_client_qemu.rc > 1
  check_mode: false

# QEMU only loads modules of its own build, which may be from backports.
# qemu-storage-daemon is in qemu-system-common before QEMU 8, and in qemu-utils since.
- name: Install the clients
  ansible.builtin.import_role:
    name: basalt.cluster.packages
  vars:
    packages_start: false
    packages_names: >-
      {{ ['ceph-common', 'e2fsprogs']
         + ['qemu-block-extra', 'qemu-system-common', 'qemu-utils']
           | product((storage_client_qemu.stdout | regex_findall('(?m)^installed(=.+)$') + [''])[:1]) | map('join') | list }}

- name: Configure the client
  ansible.builtin.copy:
    content: "{{ storage_client_ceph_conf | trim }}\n"
    dest: /etc/ceph/{{ storage_client_ceph_cluster_name }}.conf
    mode: "0644"
    backup: true
  register: storage_client_configured

- name: Install the keyring
  ansible.builtin.copy:
    content: "[client.{{ storage_client_ceph_user }}]\n\tkey = {{ storage_client_ceph_key | trim }}\n"
    dest: /etc/ceph/{{ storage_client_ceph_cluster_name }}.client.{{ storage_client_ceph_user }}.keyring
    owner: root
    group: root
    mode: "0600"
  register: storage_client_keyring
  no_log: true

# As the agent does it, so the configuration has to lead to the keyring.
- name: List the images of the OSD pool
  ansible.builtin.command:
    argv:
      - timeout
      - --kill-after=5
      - "{{ storage_client_timeout }}"
      - rbd
      - --conf=/etc/ceph/{{ storage_client_ceph_cluster_name }}.conf
      - --id={{ storage_client_ceph_user }}
      - --pool={{ storage_client_ceph_pool }}
      - ls
  register: storage_client_listed
  changed_when: false
  failed_when: false
  check_mode: false
  # Ceph quotes a key that it cannot parse.
  no_log: true
  when: not ansible_check_mode or (storage_client_rbd.stat.exists and storage_client_configured is not changed and storage_client_keyring is not changed)

- name: Stop unless Ceph has answered
  ansible.builtin.fail:
    msg: >-
      `rbd ls` of the OSD pool {{ storage_client_ceph_pool }} as client.{{ storage_client_ceph_user }}
      {% if storage_client_listed.rc in [124, 137, -9] -%}
      got no answer in {{ storage_client_timeout }} seconds. Check the monitors in storage_client_ceph_conf, that this host
      reaches them and the OSDs, and `ceph status`
      {% else -%}
      failed: {{ storage_client_listed.stderr_lines[-2:] | join(' ') | replace(storage_client_ceph_key | trim, 'KEY') }}.
      Check that storage_client_ceph_key is the key in `ceph auth get client.{{ storage_client_ceph_user }}`, that the user has
      mon 'profile rbd' osd 'profile rbd pool={{ storage_client_ceph_pool }}', and that the OSD pool exists
      {% endif %}
  when: storage_client_listed.rc | default(0) != 0
