---
- name: Ceph
  ansible.builtin.include_tasks: ceph.yml
  when: storage_client_ceph_conf != '' or storage_client_ceph_key != '' or storage_client_ceph_pool != ''
