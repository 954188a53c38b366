#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: member_removal
short_description: Remove a member from a Basalt cluster
description:
  - Runs on another member. Does nothing if the cluster has no such member.
  - A member that is online is evacuated first, and stays if anything is left on it.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  name:
    description: Name of the member.
    type: str
    required: true
  machine_is_off:
    description:
      - Confirms that the machine of an offline member is off, and stays so. Other members then take over the instances
        of which they have standby copies.
    type: bool
    default: false
  forget_data:
    description: Removes an offline member although it has instances or volumes that no other member has.
    type: bool
    default: false
"""

EXAMPLES = r"""
- name: Remove a member whose machine is broken
  basalt.cluster.member_removal:
    name: node3
    machine_is_off: true
"""

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api


def contents(agent, name):
    """Returns the instances and volumes on a member, as texts for the operator."""
    instances = agent.get("/1.0/instances?recursion=1&all-projects=true")
    found = ["instance %s of project %s" % (one["name"], one["project"]) for one in instances if one["location"] == name]
    for pool in agent.get("/1.0/storage-pools?recursion=1"):
        path = api.path_of("storage-pools", pool["name"], "volumes", "custom") + "?recursion=1&all-projects=true"
        volumes = [one for one in agent.get(path) if one["location"] == name and "/" not in one["name"]]
        found += ["volume %s/%s of project %s" % (pool["name"], one["name"], one["project"]) for one in volumes]
    return found


def remove(module, agent):
    name = module.params["name"]
    path = api.path_of("cluster", "members", name)
    member = agent.find(path)
    if member is None:
        return {"changed": False}
    is_lost = member["status"] == "Offline"
    if is_lost and not module.params["machine_is_off"]:
        module.fail_json(msg="%s is offline, but its guests may still run. Start it, or turn it off and set machine_is_off" % name)
    if not is_lost and module.params["machine_is_off"]:
        module.fail_json(msg="%s is not off: the cluster shows it as %s" % (name, member["status"].lower()))
    if module.check_mode:
        return {"changed": True}
    agent.request("POST", path + "/state", {"action": "fence"} if is_lost else {"action": "evacuate", "mode": "migrate"})
    left = contents(agent, name)
    if left and not (is_lost and module.params["forget_data"]):
        advice = "Set forget_data to give them up" if is_lost else "Move or delete them, or restore the member"
        module.fail_json(changed=True, msg="Only %s has: %s. %s" % (name, ", ".join(left), advice))
    agent.request("DELETE", path + ("?force=1" if is_lost else ""))
    return {"changed": True}


def main():
    spec = {
        "name": {"type": "str", "required": True},
        "machine_is_off": {"type": "bool", "default": False},
        "forget_data": {"type": "bool", "default": False},
        **api.SOCKET_SPEC,
    }
    api.run(AnsibleModule(spec, supports_check_mode=True), remove)


if __name__ == "__main__":
    main()
