---
- name: Look whether ZFS works
  ansible.builtin.command: zpool list
  register: host_zfs_found
  changed_when: false
  failed_when: false
  check_mode: false

- name: Install ZFS
  when: host_zfs_found.rc != 0
  block:
    - name: Look for Debian's repositories
      ansible.builtin.command:
        argv: [apt-get, indextargets, --format, $(COMPONENT) $(SITE), "Origin: Debian", "Codename: {{ ansible_facts.distribution_release }}"]
      register: host_debian_sites
      changed_when: false
      check_mode: false

    - name: Add the component contrib
      ansible.builtin.copy:
        content: "deb {{ host_main_site.split()[1] }} {{ ansible_facts.distribution_release }} contrib\n"
        dest: /etc/apt/sources.list.d/basalt-contrib.list
        mode: "0644"
      when: host_main_site != '' and 'contrib' not in host_debian_sites.stdout.split()
      vars:
        host_main_site: "{{ host_debian_sites.stdout_lines | select('match', 'main ') | first | default('') }}"

    - name: Install and build ZFS
      ansible.builtin.import_role:
        name: basalt.cluster.packages
      vars:
        # The second package brings the headers of later kernels, such as linux-headers-cloud-amd64.
        packages_names:
          - linux-headers-{{ ansible_facts.kernel }}
          - linux-headers-{{ ansible_facts.kernel | regex_replace('^.*[0-9]-', '') }}
          - zfs-dkms
          - zfsutils-linux
          - zfs-zed

    - name: Load ZFS
      ansible.builtin.command: modprobe zfs
      changed_when: true

- name: Create the pool
  basalt.cluster.zfs_pool:
    name: "{{ host_zfs_pool }}"
    disks: "{{ host_zfs_disks }}"
    layout: "{{ host_zfs_layout }}"
    datasets: [basalt]
