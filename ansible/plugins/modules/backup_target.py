#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: backup_target
short_description: Create or change a backup target of a Basalt cluster
description:
  - Its key must be on the members already. Keys that are not named stay as they are.
  - A target whose folder was on a removed member is created anew.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  name:
    description: Name of the target.
    type: str
    required: true
  driver:
    description: Whether it is a folder or an S3 store.
    type: str
    choices: [dir, s3]
    required: true
  member:
    description: The member that has the folder. By default, the managed host.
    type: str
  config:
    description: Keys and their values. An empty value unsets its key.
    type: dict
    default: {}
"""

EXAMPLES = r"""
- name: Keep backups on a mounted share
  basalt.cluster.backup_target:
    name: nas
    driver: dir
    member: node1
    config:
      path: /mnt/nas
      keep.daily: 14
"""

from urllib.parse import urlencode

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api, keys


def create(module, agent):
    wanted = module.params
    config = keys.differences(wanted["config"], {})
    if not module.check_mode:
        query = "?" + urlencode({"target": wanted["member"]}) if wanted["member"] else ""
        agent.request("POST", "/1.0/backup-targets" + query, {"name": wanted["name"], "driver": wanted["driver"], "config": config})
    return {"changed": True, "diff": {"before": {}, "after": config}}


def configure(module, agent):
    wanted, path = module.params, api.path_of("backup-targets", module.params["name"])
    target = agent.find(path)
    if target is None or (target["driver"], target["location"]) == ("dir", "none"):
        return create(module, agent)
    for option, present in (("driver", target["driver"]), ("member", target["location"])):
        if wanted[option] not in (None, present):
            module.fail_json(msg="%s: the target %s has %s, which cannot be changed. Give it another name" % (option, wanted["name"], present))
    changes = keys.differences(wanted["config"], target["config"])
    config = keys.merged(target["config"], changes)
    if changes and not module.check_mode:
        agent.request("PUT", path, {"description": target["description"], "config": config})
    return {"changed": bool(changes), "diff": {"before": target["config"], "after": config}}


def main():
    spec = {
        "name": {"type": "str", "required": True},
        "driver": {"type": "str", "choices": ["dir", "s3"], "required": True},
        "member": {"type": "str"},
        "config": {"type": "dict", "default": {}},
        **api.SOCKET_SPEC,
    }
    api.run(AnsibleModule(spec, supports_check_mode=True), configure)


if __name__ == "__main__":
    main()
