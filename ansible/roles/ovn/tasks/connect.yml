---
- name: Connect the cluster to the northbound database
  basalt.cluster.config:
    config:
      network.ovn.northbound_connection: "{{ ovn_northbound }}"
      network.ovn.ca_cert: "{{ ovn_keys.authority.certificate }}"
      network.ovn.client_cert: "{{ ovn_keys.issued[ovn_client_name].certificate }}"
      network.ovn.client_key: "{{ ovn_keys.issued[ovn_client_name].key }}"
  when: inventory_hostname == basalt_first
  no_log: true
