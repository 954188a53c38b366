---
member_own_packages: "{{ ['basalt=' ~ member_version, 'basaltd=' ~ member_version] if member_version != '' else ['basalt', 'basaltd'] }}"
member_machine_packages: [genisoimage, lxd-agent, ovmf, qemu-system-x86, qemu-utils, swtpm]
member_endpoint: "{{ basalt_address | basalt.cluster.endpoint(8443) }}"
member_is_new: "{{ preflight_findings.agent.state == 'new' }}"
# Exists while a member has not run its trial container.
member_trial_mark: /var/lib/basalt-ansible/trial-due
