---
host_package_folder: ""
host_repositories: []
host_kernel_modules: []
host_ntp_servers: []
host_bonds: []
host_bridges: []
host_zfs_disks: []
host_zfs_pool: tank
host_zfs_layout: "{{ 'mirror' if host_zfs_disks | length > 1 else 'stripe' }}"
