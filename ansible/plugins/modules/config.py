#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: config
short_description: Set configuration keys of a Basalt cluster
description:
  - Does what C(basalt config set) does. Keys that are not named stay as they are.
  - Keys of a single member, such as C(core.metrics_address), are set for the managed host.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  config:
    description: Keys and their values. An empty value unsets its key.
    type: dict
    required: true
"""

EXAMPLES = r"""
- name: Let five members vote
  basalt.cluster.config:
    config:
      cluster.max_voters: 5
"""

RETURN = r"""
changed_keys:
  description: The keys that had another value.
  type: list
  elements: str
  returned: if the host is a member of a cluster
"""

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api, keys

# The cluster stores these with a final line break, which the lookup `file` removes.
CERTIFICATE_KEYS = ("network.ovn.ca_cert", "network.ovn.client_cert")


def configure(module, agent):
    present = agent.get("/1.0")["config"]
    changes = keys.differences(module.params["config"], present)
    for key in CERTIFICATE_KEYS:
        if key in changes and changes[key].strip() == present.get(key, "").strip():
            del changes[key]
    if changes and not module.check_mode:
        agent.request("PATCH", "/1.0", {"config": changes})
    # There is no diff, as values may be private keys.
    return {"changed": bool(changes), "changed_keys": sorted(changes)}


def main():
    spec = {"config": {"type": "dict", "required": True}, **api.SOCKET_SPEC}
    api.run(AnsibleModule(spec, supports_check_mode=True), configure)


if __name__ == "__main__":
    main()
