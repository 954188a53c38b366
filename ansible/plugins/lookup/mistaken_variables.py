# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
name: mistaken_variables
short_description: Find variables of a host that the roles would ignore or misread
description:
  - Finds names that are almost those of variables of the roles, and values of another kind than their default.
author: The Basalt developers (!UNKNOWN)
"""

EXAMPLES = r"""
- name: Stop at a mistake
  ansible.builtin.fail:
    msg: "{{ item }}"
  loop: "{{ query('basalt.cluster.mistaken_variables') }}"
"""

RETURN = r"""
_list:
  description: One sentence for each mistake.
  type: list
  elements: str
"""

import difflib
import glob
import os
from collections.abc import Mapping

from ansible.module_utils.parsing.convert_bool import BOOLEANS
from ansible.plugins.lookup import LookupBase

DEFAULTS = os.path.join(glob.escape(os.path.dirname(__file__)), "..", "..", "roles", "*", "defaults", "main.yml")
WITHOUT_DEFAULT = ("basalt_address", "basalt_name", "machine_is_off", "member_failure_domain", "member_roles", "ovn_tunnel_address")
# One wrong letter in eight. Other roles have variables such as backup_state_dir, which must pass.
SIMILARITY = 0.87


def kind_of(value):
    if isinstance(value, bool):
        return "true or false"
    if isinstance(value, list):
        return "a list, such as [first, second]"
    return "a mapping, such as {key: value}" if isinstance(value, Mapping) else None


def fits(value, default):
    # On the command line, all values are text.
    return kind_of(value) == kind_of(default) or (isinstance(default, bool) and str(value).lower() in BOOLEANS)


class LookupModule(LookupBase):
    def run(self, terms, variables=None, **kwargs):
        defaults = dict.fromkeys(WITHOUT_DEFAULT)
        for path in glob.glob(DEFAULTS):
            defaults.update(self._loader.load_from_file(path))
        # Without the variables of the roles themselves.
        given = variables["hostvars"][variables["inventory_hostname"]]
        mistakes = []
        for name in sorted(given):
            similar = difflib.get_close_matches(name, defaults, 1, SIMILARITY)
            if not similar:
                continue
            try:
                value = given[name]
                is_known = "{{" not in str(value)
            except Exception:
                # It refers to something that is not known yet. Each version of Ansible has another error for that.
                value, is_known = None, False
            is_result = isinstance(value, Mapping) and "changed" in value
            if name not in defaults and not is_result:
                mistakes.append("no role has the variable %s: did you mean %s?" % (name, similar[0]))
            elif is_known and kind_of(defaults.get(name)) and not fits(value, defaults[name]):
                mistakes.append("%s must be %s" % (name, kind_of(defaults[name])))
        return mistakes
