---
- name: Copy the packages
  ansible.builtin.copy:
    src: "{{ host_package_folder }}/"
    dest: /var/lib/basalt-packages/
    mode: "0644"
    directory_mode: "0755"
  when: host_package_folder != ''
  register: host_packages_copied

- name: Add the repositories
  ansible.builtin.template:
    src: basalt.sources.j2
    dest: /etc/apt/sources.list.d/basalt.sources
    mode: "0644"
  when: host_package_folder != '' or host_repositories | length > 0
  register: host_repositories_added
