---
- name: Run the switch
  basalt.cluster.service:
    name: openvswitch-switch

- name: Read the mark of the chassis
  ansible.builtin.command: ovs-vsctl --timeout=30 --if-exists get Open_vSwitch . external_ids:ovn-cms-options
  register: ovn_mark
  changed_when: false
  failed_when: ovn_mark.rc != 0 and not ansible_check_mode
  check_mode: false

# Its own name is random. By this mark, it is found and removed when its machine is gone.
- name: Mark the chassis with the name of its member
  ansible.builtin.command: >-
    {{ 'true' if ansible_check_mode }}
    ovs-vsctl --timeout=30 set Open_vSwitch . 'external_ids:ovn-cms-options="basalt-member={{ basalt_name }}"'
  when: ovn_mark.stdout != '"basalt-member=' ~ basalt_name ~ '"'
  changed_when: true
  check_mode: false

- name: Configure the controller
  ansible.builtin.copy:
    content: |
      # Written by Ansible.
      OVN_CTL_OPTS="--ovn-controller-ssl-ca-cert=/etc/ovn/authority.crt \
        --ovn-controller-ssl-cert=/etc/ovn/host.crt --ovn-controller-ssl-key=/etc/ovn/host.key"
    dest: /etc/default/ovn-host
    mode: "0644"
  register: ovn_host_configured

- name: Run the controller
  basalt.cluster.service:
    name: ovn-host
    files: "{{ ovn_tls_files + ['/etc/default/ovn-host'] }}"
    pending: "{{ ovn_host_configured is changed or ovn_certificates is changed }}"
  throttle: 1

- name: Note what the agent has to know  # noqa: var-naming[no-role-prefix]
  ansible.builtin.set_fact:
    basalt_ovn_settings:
      encap_address: "{{ ovn_tunnel_address | default(basalt_address) }}"
      southbound: "{{ ovn_southbound }}"
