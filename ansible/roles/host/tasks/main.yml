---
- name: Repositories
  ansible.builtin.import_tasks: repositories.yml

- name: Time
  ansible.builtin.import_tasks: time.yml

- name: Kernel modules
  ansible.builtin.include_tasks: modules.yml
  when: host_kernel_modules | length > 0

- name: Bonds and bridges
  ansible.builtin.import_tasks: links.yml

- name: ZFS
  ansible.builtin.include_tasks: zfs.yml
  when: host_zfs_disks | length > 0
