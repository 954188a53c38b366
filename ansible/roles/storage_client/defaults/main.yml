---
storage_client_ceph_conf: ""
storage_client_ceph_key: ""
storage_client_ceph_pool: ""
storage_client_ceph_user: basalt
storage_client_ceph_cluster_name: ceph
storage_client_timeout: 30
