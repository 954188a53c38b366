#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: member
short_description: Set roles, failure domain and keys of a member of a Basalt cluster
description:
  - What is not named stays as it is.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  name:
    description: Name of the member.
    type: str
    required: true
  roles:
    description: All roles that it is to have, of those that an operator can give.
    type: list
    elements: str
    choices: [database-client, ovn-chassis]
  failure_domain:
    description: What fails together with it, such as a rack.
    type: str
  config:
    description: Keys and their values. An empty value unsets its key.
    type: dict
    default: {}
"""

EXAMPLES = r"""
- name: Keep a small machine from voting
  basalt.cluster.member:
    name: node4
    roles: [database-client]
    failure_domain: rack2
"""

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api, keys

# The cluster gives and takes all other roles itself.
ROLES = ["database-client", "ovn-chassis"]


def configure(module, agent):
    wanted, path = module.params, api.path_of("cluster", "members", module.params["name"])
    member = agent.get(path)
    roles = [role for role in ROLES if role in member["roles"]]
    before = {"roles": roles, "failure_domain": member["failure_domain"], "config": member["config"]}
    after = {
        "roles": roles if wanted["roles"] is None else [role for role in ROLES if role in wanted["roles"]],
        "failure_domain": wanted["failure_domain"] or member["failure_domain"],
        "config": keys.merged(member["config"], keys.differences(wanted["config"], member["config"])),
    }
    if after != before and not module.check_mode:
        agent.request("PUT", path, {**after, "description": member["description"], "groups": member["groups"]})
    return {"changed": after != before, "diff": {"before": before, "after": after}}


def main():
    spec = {
        "name": {"type": "str", "required": True},
        "roles": {"type": "list", "elements": "str", "choices": ROLES},
        "failure_domain": {"type": "str"},
        "config": {"type": "dict", "default": {}},
        **api.SOCKET_SPEC,
    }
    api.run(AnsibleModule(spec, supports_check_mode=True), configure)


if __name__ == "__main__":
    main()
