#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: first_resources
short_description: Give a new Basalt cluster a storage pool, a bridge and a default profile
description:
  - Completes what C(basalt init --auto) would create. Does nothing once the default profile has a root disk, so
    the operator may replace any of it later.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  driver:
    description: Driver of the pool C(default).
    type: str
    choices: [btrfs, ceph, dir, shared, zfs]
    required: true
  pool_config:
    description: Keys of that pool.
    type: dict
    default: {}
  bridge_config:
    description: Keys of the bridge C(basaltbr0). It spans the cluster unless C(bridge.scope) is C(member).
    type: dict
    default: {}
"""

EXAMPLES = r"""
- name: Create the first pool and bridge
  basalt.cluster.first_resources:
    driver: zfs
    pool_config:
      source: tank/basalt
"""

import json

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api, keys

DEVICES = {
    "root": {"type": "disk", "path": "/", "pool": "default"},
    "eth0": {"type": "nic", "name": "eth0", "network": "basaltbr0"},
}


def provide(module, agent):
    devices = agent.get("/1.0/profiles/default")["devices"].values()
    if any(device["type"] == "disk" and device.get("path") == "/" for device in devices):
        return {"changed": False}
    if not module.check_mode:
        pool, bridge = (keys.differences(module.params[name], {}) for name in ("pool_config", "bridge_config"))
        bridge.setdefault("bridge.scope", "cluster")
        # The client skips what exists, waits for all members, and changes the profile last.
        preseed = {
            "storage_pools": [{"name": "default", "driver": module.params["driver"], "config": pool}],
            "networks": [{"name": "basaltbr0", "type": "bridge", "config": bridge}],
            "profiles": [{"name": "default", "devices": DEVICES}],
        }
        environment = {"BASALT_SOCKET": module.params["socket"]}
        status, dummy, error = module.run_command(["basalt", "init", "--preseed"], data=json.dumps(preseed), environ_update=environment)
        if status != 0:
            module.fail_json(msg="%s. See member_storage_driver, member_storage_config and member_bridge_config" % error.strip())
    return {"changed": True}


def main():
    spec = {
        "driver": {"type": "str", "choices": ["btrfs", "ceph", "dir", "shared", "zfs"], "required": True},
        "pool_config": {"type": "dict", "default": {}},
        "bridge_config": {"type": "dict", "default": {}},
        **api.SOCKET_SPEC,
    }
    api.run(AnsibleModule(spec, supports_check_mode=True), provide)


if __name__ == "__main__":
    main()
