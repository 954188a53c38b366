#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: membership
short_description: Create a Basalt cluster, or join one
description:
  - Does nothing on a host that is a member already.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  name:
    description: Name of the new member.
    type: str
    required: true
  address:
    description: Address and port at which the other members reach its API.
    type: str
    required: true
  token:
    description: What C(basalt cluster token NAME) has printed on a member. Without it, a new cluster is created.
    type: str
"""

EXAMPLES = r"""
- name: Create a cluster
  basalt.cluster.membership:
    name: node1
    address: 192.0.2.1:8443
"""

import json

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api


def enter(module, agent):
    try:
        agent.get("/1.0/cluster/members")
        return {"changed": False}
    except api.ApiError as error:
        if module.check_mode or not error.is_uninitialised:
            raise
    cluster = {"server_name": module.params["name"], "server_address": module.params["address"], "cluster_token": module.params["token"]}
    # On standard input, as other users can read a command line.
    preseed = json.dumps({"cluster": {key: value for key, value in cluster.items() if value is not None}})
    environment = {"BASALT_SOCKET": module.params["socket"]}
    module.run_command(["basalt", "init", "--preseed"], data=preseed, environ_update=environment, check_rc=True)
    return {"changed": True}


def main():
    spec = {
        "name": {"type": "str", "required": True},
        "address": {"type": "str", "required": True},
        "token": {"type": "str", "no_log": True},
        **api.SOCKET_SPEC,
    }
    api.run(AnsibleModule(spec, supports_check_mode=True), enter)


if __name__ == "__main__":
    main()
