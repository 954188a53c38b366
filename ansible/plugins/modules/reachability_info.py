#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: reachability_info
short_description: Try TCP connections to other hosts
description:
  - Tries all at the same time, and sends nothing.
author: The Basalt developers (!UNKNOWN)
options:
  addresses:
    description: IP addresses of the hosts.
    type: list
    elements: str
    required: true
  ports:
    description: Ports to try on each of them.
    type: list
    elements: int
    required: true
"""

EXAMPLES = r"""
- name: Try the ports of the other members
  basalt.cluster.reachability_info:
    addresses: [192.0.2.2, 192.0.2.3]
    ports: [8443, 8444]
"""

RETURN = r"""
attempts:
  description: For each address and port, a dictionary with C(address), C(port) and C(result), which is C(open), C(closed) or the error.
  type: list
  elements: dict
  returned: always
"""

import socket
from concurrent.futures import ThreadPoolExecutor

from ansible.module_utils.basic import AnsibleModule

# Seconds. The kernel needs three to find that nobody has an address.
TIMEOUT = 5


def attempt(address, port):
    try:
        socket.create_connection((address, port), TIMEOUT).close()
        result = "open"
    except ConnectionRefusedError:
        result = "closed"
    except OSError as error:
        result = error.strerror or "no answer"
    return {"address": address, "port": port, "result": result}


def main():
    spec = {
        "addresses": {"type": "list", "elements": "str", "required": True},
        "ports": {"type": "list", "elements": "int", "required": True},
    }
    module = AnsibleModule(spec, supports_check_mode=True)
    with ThreadPoolExecutor(64) as pool:
        attempts = [pool.submit(attempt, address, port) for address in module.params["addresses"] for port in module.params["ports"]]
    module.exit_json(changed=False, attempts=[one.result() for one in attempts])


if __name__ == "__main__":
    main()
