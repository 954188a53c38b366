#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: manual_installation
short_description: Make way for the packages on a host where Basalt was installed by hand
description:
  - Writes the options of C(/etc/systemd/system/basaltd.service) into C(/etc/basalt/basaltd.toml). Then moves that unit and the
    programs in C(/usr/local/bin) to C(/var/backups/basalt-manual).
  - The packages must be installed, except in check mode. The agent is not restarted.
author: The Basalt developers (!UNKNOWN)
"""

EXAMPLES = r"""
- name: Use the programs of the packages
  basalt.cluster.manual_installation:
"""

import argparse
import json
import os
import re
import shutil

from ansible.module_utils.basic import AnsibleModule

UNIT = "/etc/systemd/system/basaltd.service"
# The agent is last: as long as it is there, the host is known to need this.
PROGRAMS = ["/usr/local/bin/" + name for name in ("basalt", "basalt-image", "basalt-vmm", "basaltd")]
SETTINGS = "/etc/basalt/basaltd.toml"
KEPT = "/var/backups/basalt-manual"
OPTIONS = ("backup-keys", "cgroup-prefix", "cluster-listen", "engine", "image-ca-file", "listen", "log", "state-dir")


def options_of_agent(module):
    """Returns the options of the running agent, by their keys in the file."""
    pid = module.run_command(["systemctl", "show", "--property=MainPID", "--value", "basaltd"], check_rc=True)[1].strip()
    if pid == "0":
        module.fail_json(msg="the agent does not run as the unit basaltd.service. Start it that way, or install the package by hand")
    with open("/proc/%s/cmdline" % pid, encoding="utf-8") as file:
        words = file.read().split("\0")[1:-1]
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    for option in OPTIONS:
        parser.add_argument("--" + option)
    parser.add_argument("--config", default=SETTINGS)
    # The unit of the package has its own.
    parser.add_argument("--socket-group")
    known, unknown = parser.parse_known_args(words)
    if unknown or known.config != SETTINGS:
        module.fail_json(msg="basaltd runs with `%s`: move its settings to %s first" % (" ".join(words), SETTINGS))
    keys = (option.replace("-", "_") for option in OPTIONS)
    return {key: getattr(known, key) for key in keys if getattr(known, key) is not None}


def write_settings(module, options):
    with open(SETTINGS, encoding="utf-8") as file:
        # Only keys before the first section are meant: [ovn] has a key `log`, too.
        top, *sections = re.split(r"^(?=\s*\[)", file.read(), maxsplit=1, flags=re.MULTILINE)
    kept = [line for line in top.splitlines(keepends=True) if line.split("=")[0].strip() not in options]
    new = os.path.join(module.tmpdir, "basaltd.toml")
    with open(new, "w", encoding="utf-8") as file:
        file.writelines(["%s = %s\n" % (key, json.dumps(value, ensure_ascii=False)) for key, value in options.items()] + kept + sections)
    module.run_command(["/usr/bin/basaltd", "--config", new, "--check-config"], check_rc=True)
    module.atomic_move(new, SETTINGS)


def main():
    module = AnsibleModule({}, supports_check_mode=True)
    files = [path for path in [UNIT] + PROGRAMS if os.path.isfile(path)]
    options = options_of_agent(module) if files else {}
    if files and not module.check_mode:
        write_settings(module, options)
        os.makedirs(KEPT, exist_ok=True)
        for path in files:
            shutil.move(path, os.path.join(KEPT, os.path.basename(path)))
            # At once: until systemd has read its units again, it would restart the agent from /usr/local/bin.
            if path == UNIT:
                module.run_command(["systemctl", "reenable", "basaltd"], check_rc=True)
    module.exit_json(changed=bool(files))


if __name__ == "__main__":
    main()
