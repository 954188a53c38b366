#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: ovn_database
short_description: Create the files of clustered OVN databases
description:
  - Clustered databases that exist stay as they are. Call it before C(ovn-central) starts with options for a cluster.
  - A standalone database is stopped, and kept in a file that ends in C(.standalone). A new cluster begins with its contents.
author: The Basalt developers (!UNKNOWN)
options:
  address:
    description: IP address at which the other servers reach this one.
    type: str
    required: true
  join:
    description: IP addresses of servers of the existing cluster. Without any, a new cluster is created.
    type: list
    elements: str
    default: []
"""

EXAMPLES = r"""
- name: Join the databases of the first machine
  basalt.cluster.ovn_database:
    address: 192.0.2.2
    join: [192.0.2.1]
"""

RETURN = r"""
kinds:
  description: What each database was before, of those that existed. Either C(clustered) or C(standalone).
  type: list
  elements: str
  returned: always
"""

import os
import shutil

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import ovn


def create(module, database):
    new, local, contents = database.file + ".new", database.remote(module.params["address"]), database.schema
    if database.kind() == "standalone":
        module.run_command(["systemctl", "stop", "ovn-ovsdb-server-" + database.short], check_rc=True)
        contents = shutil.copy(database.file, database.file + ".standalone")
    os.makedirs(os.path.dirname(new), exist_ok=True)
    if os.path.exists(new):
        os.remove(new)
    if module.params["join"]:
        others = [database.remote(address) for address in module.params["join"]]
        module.run_command(["ovsdb-tool", "join-cluster", new, database.name, local] + others, check_rc=True)
    else:
        # With the default of one second, a busy server starts elections.
        module.run_command(["ovsdb-tool", "--election-timer=3000", "create-cluster", new, contents, local], check_rc=True)
    os.rename(new, database.file)


def main():
    spec = {"address": {"type": "str", "required": True}, "join": {"type": "list", "elements": "str", "default": []}}
    module = AnsibleModule(spec, supports_check_mode=True)
    kinds = [database.kind() for database in ovn.DATABASES if database.kind()]
    missing = [database for database in ovn.DATABASES if database.kind() != "clustered"]
    if not module.check_mode:
        for database in missing:
            create(module, database)
    module.exit_json(changed=bool(missing), kinds=kinds)


if __name__ == "__main__":
    main()
