# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
name: instances
short_description: Instances of a Basalt cluster as hosts
description:
  - Asks a member for the containers and virtual machines of its cluster, through the unix socket or over HTTPS.
  - The name of the inventory file must end in C(basalt.yml) or C(basalt.yaml).
  - Each host has the variable C(basalt_instance), and C(ansible_host) if the guest has an address.
  - Text from the cluster is never evaluated as a template.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment:
  - ansible.builtin.constructed
  - ansible.builtin.inventory_cache
options:
  plugin:
    description: Marks the file as one for this plugin.
    type: str
    required: true
    choices: [basalt.cluster.instances]
  socket:
    description: The unix socket of C(basaltd) on this machine. It is used if there are no I(urls).
    type: str
    default: /var/lib/basalt/unix.socket
  urls:
    description: Members, as C(https://HOST) or C(https://HOST:PORT). The first one that answers is used.
    type: list
    elements: str
    default: []
  client_cert:
    description:
      - File with a certificate that the cluster trusts. Required with I(urls).
      - Like all paths, it may be relative to the inventory file.
    type: str
  client_key:
    description: File with its key, unless that is in I(client_cert) too.
    type: str
  server_cert:
    description: File with the certificate of the cluster. With I(urls), either this or I(server_fingerprint) is required.
    type: str
  server_fingerprint:
    description: SHA-256 of the certificate of the cluster, in hexadecimal digits.
    type: str
  projects:
    description: The projects to list. If there are none, all that the client may see.
    type: list
    elements: str
    default: []
  project_suffix:
    description:
      - Which hosts are named C(INSTANCE.PROJECT) instead of C(INSTANCE).
      - With C(never), two instances with the same name are an error.
    type: str
    choices: [except_default, always, never]
    default: except_default
  network:
    description: Takes C(ansible_host) only from interfaces in this network.
    type: str
  prefer:
    description: The kind of address for C(ansible_host) if a guest has both.
    type: str
    choices: [ipv4, ipv6]
    default: ipv4
"""

EXAMPLES = r"""
# In a file such as prod.basalt.yml.
plugin: basalt.cluster.instances
urls: [https://192.0.2.11, https://192.0.2.12]
client_cert: client.crt
client_key: client.key
server_cert: cluster.crt
projects: [shop]
keyed_groups:
  - key: basalt_instance.config['user.role']
    prefix: role
"""

import ipaddress
import os
import re
from urllib.parse import urlencode

from ansible.errors import AnsibleParserError
from ansible.plugins.inventory import BaseInventoryPlugin, Cacheable, Constructable
from ansible.utils.unsafe_proxy import wrap_var
from ansible_collections.basalt.cluster.plugins.module_utils import api, https, pem

# Ansible takes these for its own groups, for the group of our playbooks, or for the controller.
RESERVED = ("all", "basalt", "localhost", "ungrouped")


def addresses_of(instance):
    """Returns the global addresses of a guest. `device` is empty for interfaces of its own, such as Docker's bridge."""
    config = instance["expanded_config"]
    nics = {
        (device.get("hwaddr") or config.get("volatile.%s.hwaddr" % name, name)).lower(): (name, device)
        for name, device in instance["expanded_devices"].items()
        if device["type"] == "nic"
    }
    found = []
    # There is no state while the member of the instance is offline.
    for interface, link in sorted(((instance.get("state") or {}).get("network") or {}).items()):
        name, device = nics.get(link["hwaddr"].lower(), ("", {}))
        place = {"interface": interface, "device": name, "network": device.get("network") or device.get("parent", "")}
        for entry in link["addresses"]:
            # In a virtual machine, this is what a program in the guest claims.
            version = ip_version(entry["address"])
            if version and entry["scope"] == "global":
                found.append({"address": entry["address"], "family": "ipv%d" % version, **place})
    return found


def ip_version(text):
    """Returns 4 or 6, or None for anything but a plain address. Python would take any text after a `%` as a zone."""
    try:
        return None if "%" in text else ipaddress.ip_address(text).version
    except ValueError:
        return None


def summary_of(instance):
    """Returns the value of `basalt_instance`."""
    return {
        **{key: instance[key] for key in ("name", "project", "type", "architecture", "description", "profiles")},
        "member": instance["location"],
        "status": instance["status"].lower(),
        "config": instance["expanded_config"],
        "devices": instance["expanded_devices"],
        "addresses": addresses_of(instance),
    }


def groups_of(instance):
    pairs = [(key, instance[key]) for key in ("member", "project", "status", "type") if instance[key]]
    pairs += [("profile", profile) for profile in instance["profiles"]]
    return ["basalt_instances"] + [re.sub(r"[^A-Za-z0-9_]", "_", "basalt_%s_%s" % pair) for pair in pairs]


class InventoryModule(BaseInventoryPlugin, Constructable, Cacheable):
    NAME = "basalt.cluster.instances"

    def verify_file(self, path):
        return super().verify_file(path) and path.endswith(("basalt.yml", "basalt.yaml"))

    def parse(self, inventory, loader, path, cache=True):
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)
        hosts = {}
        for instance in self.instances(path, cache):
            host = self.host_name(instance)
            if host in hosts:
                projects = (hosts[host]["project"], instance["project"])
                raise AnsibleParserError("instances in the projects %s and %s would both be the host %s" % (*projects, host))
            hosts[host] = instance
        for host, instance in sorted(hosts.items()):
            self.add(host, instance)

    def instances(self, path, may_be_cached):
        if not self.get_option("cache"):
            return self.fetch(os.path.dirname(path))
        key = self.get_cache_key(path)
        instances = self._cache.get(key) if may_be_cached else None
        if instances is None:
            instances = self._cache[key] = self.fetch(os.path.dirname(path))
        return instances

    def fetch(self, folder):
        scopes = [{"project": project} for project in sorted(set(self.get_option("projects")))] or [{"all-projects": "true"}]
        paths = ["/1.0/instances?" + urlencode({"recursion": 2, **scope}) for scope in scopes]
        failures = []
        for member in self.members(folder):
            try:
                return [summary_of(instance) for path in paths for instance in member.get(path)]
            except api.ApiError as error:
                failures.append(str(error) if error.code is None else "%s: %s" % (member.path, error))
        raise AnsibleParserError("cannot list the instances: " + "; ".join(failures))

    def members(self, folder):
        def file(option):
            name = self.get_option(option)
            return os.path.join(folder, os.path.expanduser(name)) if name else None

        if not self.get_option("urls"):
            return [api.Api(file("socket"))]
        fingerprint = self.get_option("server_fingerprint")
        if not file("client_cert") or bool(fingerprint) == bool(file("server_cert")):
            raise AnsibleParserError("urls need client_cert, and either server_cert or server_fingerprint")
        try:
            context = https.client_context(file("client_cert"), file("client_key"))
        except OSError as error:
            raise AnsibleParserError("cannot load %s and its key: %s" % (file("client_cert"), error)) from error
        try:
            if not fingerprint:
                with open(file("server_cert"), encoding="utf-8") as text:
                    fingerprint = pem.fingerprint(pem.first_certificate(text.read()))
        except (OSError, ValueError) as error:
            raise AnsibleParserError("cannot load %s: %s" % (file("server_cert"), error)) from error
        try:
            return [https.HttpsApi(url, context, fingerprint.replace(":", "").lower()) for url in self.get_option("urls")]
        except ValueError as error:
            raise AnsibleParserError("urls: %s" % error) from error

    def host_name(self, instance):
        """The name does not depend on other instances: a new one must not rename a host, or take its place."""
        suffix = self.get_option("project_suffix")
        plain = suffix == "never" or (suffix == "except_default" and instance["project"] == "default")
        plain = plain and instance["name"] not in RESERVED
        # Ansible would evaluate a template in the name of a host, so this does not rely on the server's check of names.
        return re.sub(r"[^A-Za-z0-9_.-]", "_", instance["name"] if plain else "%(name)s.%(project)s" % instance)

    def address(self, instance):
        network, family = self.get_option("network"), self.get_option("prefer")
        usable = [entry for entry in instance["addresses"] if not network or entry["network"] == network]
        usable.sort(key=lambda entry: (not entry["device"], entry["family"] != family))
        return usable[0]["address"] if usable else None

    def add(self, host, instance):
        self.inventory.add_host(host)
        for group in groups_of(instance):
            self.inventory.add_host(host, self.inventory.add_group(group))
        # Users of the cluster write descriptions and keys. Before 2.19, Ansible evaluates all text without this mark.
        self.inventory.set_variable(host, "basalt_instance", wrap_var(instance))
        address = self.address(instance)
        if address:
            self.inventory.set_variable(host, "ansible_host", address)
        variables, strict = self.inventory.get_host(host).get_vars(), self.get_option("strict")
        self._set_composite_vars(self.get_option("compose"), variables, host, strict)
        self._add_host_to_composed_groups(self.get_option("groups"), variables, host, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), variables, host, strict)
