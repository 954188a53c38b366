---
- name: Install modprobe
  ansible.builtin.import_role:
    name: basalt.cluster.packages
  vars:
    packages_start: true
    packages_names: [kmod]

- name: Look for loaded modules
  ansible.builtin.stat:
    path: /sys/module/{{ item | replace('-', '_') }}
  loop: "{{ host_kernel_modules }}"
  register: host_modules_found

- name: Load the modules
  ansible.builtin.command: modprobe {{ '--dry-run' if ansible_check_mode }} -- {{ item | quote }}
  loop: "{{ host_modules_found.results | rejectattr('stat.exists') | map(attribute='item') | list }}"
  changed_when: true
  check_mode: false

- name: Load them at each boot
  ansible.builtin.copy:
    content: "# Written by Ansible.\n{{ host_kernel_modules | join('\n') }}\n"
    dest: /etc/modules-load.d/basalt-host.conf
    mode: "0644"
