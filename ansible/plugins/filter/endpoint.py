# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
name: endpoint
short_description: Join an IP address and a port
description:
  - Puts an IPv6 address in brackets.
author: The Basalt developers (!UNKNOWN)
positional: port, prefix
options:
  _input:
    description: The address.
    type: str
    required: true
  port:
    description: The port.
    type: int
    required: true
  prefix:
    description: What comes before the address, such as C(ssl:).
    type: str
    default: ""
"""

EXAMPLES = r"""
remote: "{{ '2001:db8::1' | basalt.cluster.endpoint(6641, 'ssl:') }}"
"""

RETURN = r"""
_value:
  description: Such as C(192.0.2.1:8443) or C(ssl:[2001:db8::1]:6641).
  type: str
"""


def endpoint(address, port, prefix=""):
    return ("%s[%s]:%s" if ":" in address else "%s%s:%s") % (prefix, address, port)


class FilterModule:
    def filters(self):
        return {"endpoint": endpoint}
