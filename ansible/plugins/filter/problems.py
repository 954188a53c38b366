# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
name: problems
short_description: Find what keeps hosts from being one Basalt cluster
description:
  - Compares what the role C(preflight) has found on each host.
author: The Basalt developers (!UNKNOWN)
positional: clock_tolerance
options:
  _input:
    description: The findings of each host.
    type: list
    elements: dict
    required: true
  clock_tolerance:
    description: Seconds by which clocks may differ.
    type: float
    required: true
"""

EXAMPLES = r"""
problems: "{{ groups.basalt | map('extract', hostvars, 'preflight_findings') | basalt.cluster.problems(2) }}"
"""

RETURN = r"""
_value:
  description: One sentence for each problem, with the names of the hosts.
  type: list
  elements: str
"""

import re
from collections import defaultdict

NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?")


def hosts_by(hosts, value_of):
    found = defaultdict(list)
    for host in hosts:
        found[value_of(host)].append(host["host"])
    return found


def identities(hosts):
    for variable in ("name", "address"):
        for value, names in hosts_by(hosts, lambda host, variable=variable: host[variable].lower()).items():
            if len(names) > 1:
                yield "%s have the same %s, %s: set basalt_%s" % (" and ".join(names), variable, value, variable)
    for chassis, names in hosts_by(hosts, lambda host: host["chassis"]).items():
        if chassis and len(names) > 1:
            remedy = "on all but one, delete /etc/openvswitch/system-id.conf, and restart openvswitch-switch and ovn-host"
            yield "%s are one chassis to OVN, as if cloned: %s" % (" and ".join(names), remedy)
    for host in hosts:
        if not NAME.fullmatch(host["name"]):
            yield "%(host)s: basalt_name, %(name)r, is not a host name" % host
        if host["address"] not in host["addresses"]:
            yield "%s: basalt_address, %r, is none of its addresses: %s" % (host["host"], host["address"], ", ".join(host["addresses"]))


def memberships(hosts):
    members = [host for host in hosts if host["agent"]["state"] == "member"]
    clusters = hosts_by(members, lambda host: host["agent"]["cluster"])
    if len(clusters) > 1:
        yield "the hosts are members of different clusters: %s" % "; ".join(", ".join(names) for names in clusters.values())
    known = members[0]["agent"]["members"] if members else {}
    for host in hosts:
        agent = host["agent"]
        if agent["state"] == "down":
            remedy = (
                "Start basaltd there, or see 'Joining again' and 'Using it again' in "
                "/usr/share/doc/basalt/node/docs/maintenance.md"
            )
            yield "%s has been a member, but %s. %s" % (host["host"], agent["error"], remedy)
        elif agent["state"] == "member":
            yield from differences(host, agent)
        elif host["name"] in known and not host["is_replaced"]:
            yield "%(host)s is new, but the cluster has a member %(name)s: use the playbook replace_member" % host


def differences(host, agent):
    """Yields where a member is not what the inventory says."""
    if agent["name"] != host["name"]:
        yield "%s is the member %s, not %s: set basalt_name, or use `basalt cluster rename`" % (host["host"], agent["name"], host["name"])
    address = agent["members"][agent["name"]]["url"].split("//")[1].rsplit(":", 1)[0].strip("[]")
    if address != host["address"]:
        yield "%s is a member at %s, not %s: set basalt_address, or change the member's address" % (host["host"], address, host["address"])
    if agent["stale"]:
        yield "%(host)s is cut off from the majority of its cluster" % host


def routes(hosts):
    by_address = {host["address"]: host for host in hosts}
    for host in hosts:
        failures = defaultdict(list)
        for attempt in host["attempts"]:
            other = by_address[attempt["address"]]
            # Nothing listens on a new host, and its refusal shows that there is a route.
            if attempt["result"] != "open" and (attempt["result"] != "closed" or other["agent"]["state"] == "member"):
                failures[other["host"], other["address"], attempt["result"]].append(str(attempt["port"]))
        for (other, address, result), ports in failures.items():
            yield "%s does not reach %s at %s, port %s: %s" % (host["host"], other, address, " and ".join(ports), result)


def clocks(hosts, tolerance):
    ahead = max(hosts, key=lambda host: host["clock"]["ahead_at_least"])
    behind = min(hosts, key=lambda host: host["clock"]["ahead_at_most"])
    difference = ahead["clock"]["ahead_at_least"] - behind["clock"]["ahead_at_most"]
    if difference > tolerance:
        yield "the clock of %s is at least %.0f s ahead of that of %s: set the wrong one" % (ahead["host"], difference, behind["host"])


def problems(hosts, clock_tolerance):
    hosts = list(hosts)
    own = ["%s: %s" % (host["host"], problem) for host in hosts for problem in host["problems"]]
    return own + [*identities(hosts), *memberships(hosts), *routes(hosts), *clocks(hosts, float(clock_tolerance))]


class FilterModule:
    def filters(self):
        return {"problems": problems}
