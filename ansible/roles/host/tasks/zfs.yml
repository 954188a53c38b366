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
    - name: Update the lists of packages
      ansible.builtin.apt:
        update_cache: true
      changed_when: false
      when: not ansible_check_mode

    - name: Look for the headers of the running kernel
      ansible.builtin.command: apt-cache show linux-headers-{{ ansible_facts.kernel }}
      register: host_headers
      changed_when: false
      failed_when: false

    - name: Stop if Debian no longer has them
      ansible.builtin.fail:
        msg: there are no headers for Linux {{ ansible_facts.kernel }}, which ZFS needs. Upgrade the kernel of {{ inventory_hostname }}, and reboot
      when: not ansible_check_mode and host_headers.rc != 0

    # Apt refuses two entries of one repository whose keys differ.
    - name: Read the key that sources.list names for Debian
      ansible.builtin.command:
        argv: [sed, -nE, 's/^deb +\[[^]]*(signed-by=[^] ]+)[^]]*\] +[^ ]+ +{{ ansible_facts.distribution_release }} +main.*/[\1] /p', /etc/apt/sources.list]
      register: host_debian_key
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Look for Debian's repositories
      ansible.builtin.command:
        argv: [apt-get, indextargets, --format, $(COMPONENT) $(SITE), "Origin: Debian", "Codename: {{ ansible_facts.distribution_release }}"]
      register: host_debian_sites
      changed_when: false
      check_mode: false

    - name: Add the component contrib
      ansible.builtin.copy:
        content: "deb {{ (host_debian_key.stdout.split()[:1] + host_main_site.split()[1:]) | join(' ') }} {{ ansible_facts.distribution_release }} contrib\n"
        dest: /etc/apt/sources.list.d/basalt-contrib.list
        mode: "0644"
      when: host_main_site != '' and 'contrib' not in host_debian_sites.stdout.split()
      vars:
        host_main_site: "{{ host_debian_sites.stdout_lines | select('match', 'main ') | first | default('') }}"

    - name: Install and build ZFS
      ansible.builtin.import_role:
        name: basalt.cluster.packages
      vars:
        packages_start: true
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
