# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type


class ModuleDocFragment:
    DOCUMENTATION = r"""
options:
  socket:
    description: The unix socket of C(basaltd) on the managed host.
    type: path
    default: /var/lib/basalt/unix.socket
"""
