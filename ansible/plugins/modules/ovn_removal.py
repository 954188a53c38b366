#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: ovn_removal
short_description: Remove a machine from OVN
description:
  - Runs on a remaining server of the clustered databases. Removes the machine's chassis, and its servers if it had any.
author: The Basalt developers (!UNKNOWN)
options:
  member:
    description: Name of the member that was on the machine.
    type: str
    required: true
  remaining:
    description: IP addresses of the database servers that stay. At most one other is removed.
    type: list
    elements: str
    required: true
"""

EXAMPLES = r"""
- name: Forget the third machine
  basalt.cluster.ovn_removal:
    member: node3
    remaining: [192.0.2.1, 192.0.2.2]
"""

import re
import time

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import ovn

# Seconds, enough for a few elections.
TIMEOUT = 60
SBCTL = ["ovn-sbctl", "--no-leader-only", "--timeout=%d" % TIMEOUT]


def surplus(module, database):
    """Returns the servers of a database that are not to remain."""
    status = module.run_command(["ovs-appctl", "-t", database.control, "cluster/status", database.name], check_rc=True)[1]
    remaining = [database.remote(address) for address in module.params["remaining"]]
    found = [server for server in re.findall(r"^ +\w+ \(\w+ at (\S+)\)", status, re.MULTILINE) if server not in remaining]
    if len(found) > 1:
        module.fail_json(msg="%s has the servers %s, which are not in the group basalt_ovn_central" % (database.name, ", ".join(found)))
    return found


def kick(module, database):
    deadline = time.monotonic() + TIMEOUT
    # The command only asks the leader, and there may be none at the moment.
    while True:
        left = surplus(module, database)
        if not left:
            return
        if time.monotonic() > deadline:
            module.fail_json(msg="%s does not remove %s: a majority of its servers must run" % (database.name, left[0]))
        module.run_command(["ovs-appctl", "-t", database.control, "cluster/kick", database.name, left[0]])
        time.sleep(1)


def main():
    spec = {"member": {"type": "str", "required": True}, "remaining": {"type": "list", "elements": "str", "required": True}}
    module = AnsibleModule(spec, supports_check_mode=True)
    databases = [database for database in ovn.DATABASES if surplus(module, database)]
    condition = 'other_config:ovn-cms-options="basalt-member=%s"' % module.params["member"]
    chassis = module.run_command(SBCTL + ["--bare", "--columns=name", "find", "Chassis", condition], check_rc=True)[1].split()
    if not module.check_mode:
        for name in chassis:
            module.run_command(SBCTL + ["--if-exists", "chassis-del", name], check_rc=True)
        for database in databases:
            kick(module, database)
    module.exit_json(changed=bool(databases or chassis))


if __name__ == "__main__":
    main()
