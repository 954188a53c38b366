---
- name: Check the inventory  # noqa: run-once[task]
  ansible.builtin.fail:
    msg: "{{ preflight_mistakes }}"
  when: preflight_mistakes | length > 0
  run_once: true
  vars:
    preflight_mistakes: "{{ (lookup('ansible.builtin.template', 'inventory.j2') or '').splitlines() | select | list }}"

- name: Check the variables
  ansible.builtin.fail:
    msg: "{{ preflight_mistakes }}"
  when: preflight_mistakes | length > 0
  vars:
    preflight_mistakes: "{{ query('basalt.cluster.mistaken_variables') }}"

- name: Gather facts
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", distribution, network, platform, service_mgr, user]

- name: Ask the agent
  basalt.cluster.member_info:
  register: preflight_agent

- name: Choose name and address  # noqa: var-naming[no-role-prefix]
  ansible.builtin.set_fact:
    basalt_name: "{{ basalt_name | default(preflight_agent.name) | default(ansible_facts.hostname) }}"
    basalt_address: "{{ basalt_address | default(ansible_facts.default_ipv4.address) | default(ansible_facts.default_ipv6.address) | default('') }}"

- name: Try the ports of the other hosts
  basalt.cluster.reachability_info:
    addresses: "{{ ansible_play_hosts | map('extract', hostvars, 'basalt_address') | reject('in', [basalt_address, '']) | list }}"
    ports: [8443, 8444]
  register: preflight_ports

- name: Read the clock
  basalt.cluster.clock_info:
  register: preflight_clock

- name: Look at the disks
  basalt.cluster.zfs_pool:
    name: "{{ host_zfs_pool | default('tank') }}"
    disks: "{{ host_zfs_disks }}"
    layout: "{{ host_zfs_layout | default('mirror' if host_zfs_disks | length > 1 else 'stripe') }}"
  check_mode: true
  changed_when: false
  failed_when: false
  register: preflight_disks
  # A failed disk of a member must not keep it from being upgraded, or others from being removed.
  when: host_zfs_disks | default([]) | length > 0 and preflight_agent.state == 'new'

- name: Read the name of the chassis
  ansible.builtin.slurp:
    src: /etc/openvswitch/system-id.conf
  failed_when: false
  register: preflight_chassis
  when: groups.basalt_ovn_central | default([]) | length > 0

- name: Collect the findings
  ansible.builtin.set_fact:
    preflight_findings:
      host: "{{ inventory_hostname }}"
      name: "{{ basalt_name }}"
      address: "{{ basalt_address }}"
      addresses: "{{ ansible_facts.all_ipv4_addresses | default([]) + ansible_facts.all_ipv6_addresses | default([]) }}"
      agent: "{{ preflight_agent }}"
      is_replaced: "{{ inventory_hostname == preflight_replaced }}"
      attempts: "{{ preflight_ports.attempts }}"
      chassis: "{{ preflight_chassis.content | default('') }}"
      clock: "{{ preflight_clock }}"
      problems: "{{ (lookup('ansible.builtin.template', 'problems.j2') or '').splitlines() | select | list }}"

- name: Stop if there are problems  # noqa: run-once[task]
  ansible.builtin.fail:
    msg: "{{ preflight_problems }}"
  when: preflight_problems | length > 0
  run_once: true
  vars:
    preflight_problems: "{{ ansible_play_hosts | map('extract', hostvars, 'preflight_findings') | basalt.cluster.problems(preflight_clock_tolerance) }}"

- name: Choose the member that speaks for the cluster  # noqa: var-naming[no-role-prefix]
  ansible.builtin.set_fact:
    basalt_first: "{{ (preflight_all | selectattr('agent.state', 'eq', 'member') | list + preflight_all)[0].host }}"
  vars:
    preflight_all: "{{ ansible_play_hosts | map('extract', hostvars, 'preflight_findings') | list }}"
