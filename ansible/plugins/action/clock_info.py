# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

import time

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase

# Each reading narrows the range. The first one may include the login.
READINGS = 3


class ActionModule(ActionBase):
    _supports_check_mode = True

    def run(self, tmp=None, task_vars=None):
        result = super().run(tmp, task_vars)
        least, most = zip(*(self.read() for dummy in range(READINGS)))
        return {**result, "changed": False, "ahead_at_least": max(least), "ahead_at_most": min(most)}

    def read(self):
        asked = time.time()
        answer = self._low_level_execute_command("date +%s.%N", sudoable=False)
        answered = time.time()
        if answer["rc"] != 0:
            raise AnsibleActionFail("cannot read the clock: %s" % answer["stderr"])
        # A login may print something first.
        clock = float(answer["stdout"].split()[-1])
        return clock - answered, clock - asked
