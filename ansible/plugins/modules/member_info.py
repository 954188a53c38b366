#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: member_info
short_description: Tell whether a host is a member of a Basalt cluster
description:
  - Also works on hosts where Basalt is not installed, or does not run.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
"""

EXAMPLES = r"""
- name: Wait until the host is a member again
  basalt.cluster.member_info:
  register: agent
  until: agent.state == "member"
"""

RETURN = r"""
state:
  description:
    - C(member) if its agent answers as a member of a cluster.
    - C(down) if it has been made a member, but its agent does not answer as one.
    - C(new) otherwise.
  type: str
  returned: always
error:
  description: Why the agent does not answer.
  type: str
  returned: if the state is C(down)
name:
  description: Its name in the cluster.
  type: str
  returned: for a member
cluster:
  description: Fingerprint of the cluster's certificate, which all members share.
  type: str
  returned: for a member
members:
  description: All members of its cluster by name, as the API shows them.
  type: dict
  returned: for a member
running:
  description: The instances that run on it, as C(project/name).
  type: list
  elements: str
  returned: for a member
predates_0_1_0:
  description: Whether its agent is older than release 0.1.0, and so below feature level 10.
  type: bool
  returned: for a member
stale:
  description: Whether the member is cut off from the majority, so that what it says may be out of date.
  type: bool
  returned: for a member
"""

import os
import time

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api

# Seconds.
CATCH_UP = 10


def has_identity(socket):
    folder = os.path.join(os.path.dirname(socket), "identity")
    return os.path.isdir(folder) and bool(os.listdir(folder))


def current_members(agent):
    """Returns the members, and whether the list is stale. It is for a moment after each start of the agent."""
    deadline = time.monotonic() + CATCH_UP
    while True:
        members = agent.get("/1.0/cluster/members?recursion=1")
        if not agent.was_stale or time.monotonic() > deadline:
            return members, agent.was_stale
        time.sleep(0.5)


def look(module, agent):
    try:
        members, stale = current_members(agent)
        server = agent.get("/1.0")
        instances = agent.get("/1.0/instances?recursion=1&all-projects=true")
    except api.ApiError as error:
        if error.is_uninitialised or not has_identity(module.params["socket"]):
            return {"state": "new"}
        return {"state": "down", "error": str(error)}
    environment = server["environment"]
    own = [one for one in instances if one["location"] == environment["server_name"]]
    return {
        "state": "member",
        "name": environment["server_name"],
        "cluster": environment["certificate_fingerprint"],
        "members": {member["server_name"]: member for member in members},
        "running": sorted("%(project)s/%(name)s" % one for one in own if one["status"] == "Running"),
        # Older builds report the same version, but lack this extension.
        "predates_0_1_0": "web_address" not in server["api_extensions"],
        "stale": stale,
    }


def main():
    api.run(AnsibleModule(api.SOCKET_SPEC, supports_check_mode=True), look)


if __name__ == "__main__":
    main()
