#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: zfs_pool
short_description: Create a ZFS pool on empty disks
description:
  - Refuses a disk that is missing, named twice, in use, or has partitions or a known signature. It never erases one.
  - If the pool exists, only warns if it does not have these disks.
  - Check mode works on hosts where ZFS is not installed yet.
author: The Basalt developers (!UNKNOWN)
options:
  name:
    description: Name of the pool.
    type: str
    required: true
  disks:
    description: Disks or partitions. Names in C(/dev/disk/by-id) stay the same after a boot.
    type: list
    elements: path
    required: true
  layout:
    description: How the disks protect each other. With C(stripe), they do not.
    type: str
    choices: [stripe, mirror, raidz1, raidz2, raidz3]
    required: true
  datasets:
    description: Datasets to create in the pool, without its name.
    type: list
    elements: str
    default: []
"""

EXAMPLES = r"""
- name: Create a mirrored pool
  basalt.cluster.zfs_pool:
    name: tank
    layout: mirror
    disks: [/dev/disk/by-id/nvme-first, /dev/disk/by-id/nvme-second]
"""

import os
import stat

from ansible.module_utils.basic import AnsibleModule

FEWEST_DISKS = {"stripe": 1, "mirror": 2, "raidz1": 2, "raidz2": 3, "raidz3": 4}


def partitions_of(disk):
    """Returns the paths of the partitions of a block device."""
    number = os.stat(disk).st_rdev
    folder = "/sys/dev/block/%d:%d" % (os.major(number), os.minor(number))
    return ["/dev/" + name for name in sorted(os.listdir(folder)) if os.path.exists(os.path.join(folder, name, "partition"))]


def signature_of(module, device):
    """Returns what blkid finds on the device itself, as a dictionary."""
    status, output, error = module.run_command(["blkid", "--probe", "--no-part-details", "--output", "export", device])
    # 2 means that it has found nothing, and 8 that it has found several things.
    if status not in (0, 2, 8):
        module.fail_json(msg="%s cannot be read: %s" % (device, error.strip()))
    return {"TYPE": "several signatures"} if status == 8 else dict(line.split("=", 1) for line in output.splitlines())


def is_block_device(path):
    return os.path.exists(path) and stat.S_ISBLK(os.stat(path).st_mode)


def obstacle(module, disk):
    """Returns why a new pool cannot have this disk, or None."""
    found = signature_of(module, disk)
    if "TYPE" in found:
        return "has data (%s)" % found["TYPE"]
    if "PTTYPE" in found or partitions_of(disk):
        return "has a partition table"
    try:
        # The kernel refuses this for a device that is mounted, or part of another one.
        os.close(os.open(disk, os.O_RDONLY | os.O_EXCL))
    except OSError as error:
        return "is in use (%s)" % error.strerror
    return None


def pool_on(module, disk):
    """Returns the name of the pool that the disk belongs to, or None. ZFS puts partitions on whole disks."""
    found = (signature_of(module, device) for device in [disk] + partitions_of(disk))
    return next((one.get("LABEL") for one in found if one.get("TYPE") == "zfs_member"), None)


def problems_of(module, exists):
    name, disks, layout = (module.params[option] for option in ("name", "disks", "layout"))
    if len(disks) < FEWEST_DISKS[layout]:
        yield "the layout %s needs at least %d disks" % (layout, FEWEST_DISKS[layout])
    seen = {}
    for disk in disks:
        real = os.path.realpath(disk)
        if not is_block_device(disk):
            yield "%s is not a disk of this host" % disk
        elif real in seen:
            yield "%s is the same disk as %s" % (disk, seen[real])
        elif exists and pool_on(module, disk) != name:
            yield "%s is not in the existing pool %s: see `zpool status`" % (disk, name)
        elif not exists and pool_on(module, disk):
            yield "%s has the data of the ZFS pool %s: load ZFS, and use `zpool import`" % (disk, pool_on(module, disk))
        elif not exists and obstacle(module, disk):
            yield "%s %s. If it is the right disk, erase it with `wipefs --all`" % (disk, obstacle(module, disk))
        seen[real] = disk


def main():
    spec = {
        "name": {"type": "str", "required": True},
        "disks": {"type": "list", "elements": "path", "required": True},
        "layout": {"type": "str", "choices": list(FEWEST_DISKS), "required": True},
        "datasets": {"type": "list", "elements": "str", "default": []},
    }
    module = AnsibleModule(spec, supports_check_mode=True)
    name, layout = module.params["name"], module.params["layout"]
    zpool = module.get_bin_path("zpool", required=not module.check_mode)
    exists = zpool is not None and module.run_command([zpool, "list", name])[0] == 0
    problems = list(problems_of(module, exists))
    if problems and exists:
        module.warn("; ".join(problems))
    elif problems:
        module.fail_json(msg="; ".join(problems))
    if not exists and not module.check_mode:
        # Many disks report smaller sectors than they have, and a pool cannot change its size of 2^12 bytes later.
        options = ["-o", "ashift=12", "-O", "compression=on", "-m", "none"]
        devices = ([] if layout == "stripe" else [layout]) + module.params["disks"]
        module.run_command([zpool, "create"] + options + [name] + devices, check_rc=True)
    datasets = [name + "/" + dataset for dataset in module.params["datasets"]]
    missing = [dataset for dataset in datasets if not exists or module.run_command(["zfs", "list", dataset])[0] != 0]
    if not module.check_mode:
        for dataset in missing:
            module.run_command(["zfs", "create", dataset], check_rc=True)
    module.exit_json(changed=not exists or bool(missing))


if __name__ == "__main__":
    main()
