#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: clock_info
short_description: Compare the clock of a host with that of the controller
description:
  - The answer of the host takes time, so the result is a range in which the difference lies for certain.
author: The Basalt developers (!UNKNOWN)
"""

EXAMPLES = r"""
- name: Read the clock
  basalt.cluster.clock_info:
  register: clock
"""

RETURN = r"""
ahead_at_least:
  description: Seconds by which the host's clock is at least ahead. Negative if it may be behind.
  type: float
  returned: always
ahead_at_most:
  description: Seconds by which it is at most ahead.
  type: float
  returned: always
"""
