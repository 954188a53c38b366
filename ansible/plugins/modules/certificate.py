#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: certificate
short_description: Have a Basalt cluster trust a client certificate
description:
  - Does what C(basalt trust add-certificate), C(basalt trust edit) and C(basalt trust remove) do.
  - The cluster knows a certificate by its fingerprint. Several may have the same name.
author: The Basalt developers (!UNKNOWN)
extends_documentation_fragment: basalt.cluster.socket
options:
  name:
    description: Name of the client.
    type: str
    required: true
  certificate:
    description:
      - The certificate in PEM format. Required if I(state=present).
      - If it is left out with I(state=absent), all certificates with that name and type are removed.
    type: str
  type:
    description: Whether the client may use the API, or only read metrics.
    type: str
    choices: [client, metrics]
    default: client
  projects:
    description:
      - Restricts the certificate to these projects.
      - If it is left out, a new certificate has no restriction, and a trusted one keeps what it has.
    type: list
    elements: str
  description:
    description: Free text. If it is left out, it stays as it is.
    type: str
  exclusive:
    description: Whether other certificates with that name and type are removed, such as the one before a renewal.
    type: bool
    default: false
  state:
    description: Whether the cluster trusts the certificate.
    type: str
    choices: [present, absent]
    default: present
"""

EXAMPLES = r"""
- name: Let Prometheus read metrics
  basalt.cluster.certificate:
    name: prometheus
    type: metrics
    certificate: "{{ lookup('ansible.builtin.file', 'prometheus.crt') }}"
    exclusive: true

- name: Let the build server use one project
  basalt.cluster.certificate:
    name: builds
    certificate: "{{ lookup('ansible.builtin.file', 'builds.crt') }}"
    projects: [ci]

- name: Stop trusting it
  basalt.cluster.certificate:
    name: builds
    state: absent
"""

RETURN = r"""
fingerprint:
  description: SHA-256 of the certificate.
  type: str
  returned: if I(certificate) is given and the host is a member of a cluster
removed:
  description: Fingerprints of the certificates that are no longer trusted.
  type: list
  elements: str
  returned: if the host is a member of a cluster
"""

import base64

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.basalt.cluster.plugins.module_utils import api, pem


def wanted_fields(params):
    fields = {"name": params["name"], "type": params["type"]}
    if params["description"] is not None:
        fields["description"] = params["description"]
    if params["projects"] is not None:
        fields.update(restricted=True, projects=sorted(set(params["projects"])))
    return fields


def surplus(params, trusted, fingerprint):
    """Returns the fingerprints to remove."""
    namesakes = {key for key, entry in trusted.items() if (entry["name"], entry["type"]) == (params["name"], params["type"])}
    if params["state"] == "present":
        return namesakes - {fingerprint} if params["exclusive"] else set()
    return {fingerprint} & set(trusted) if fingerprint else namesakes


def plan(params, trusted, der):
    """Returns the requests that make the cluster trust the certificate as wanted."""
    fields, fingerprint = wanted_fields(params), pem.fingerprint(der)
    if fingerprint not in trusted:
        return [("POST", api.path_of("certificates"), {**fields, "certificate": base64.b64encode(der).decode()})]
    if any(trusted[fingerprint][key] != value for key, value in fields.items()):
        return [("PATCH", api.path_of("certificates", fingerprint), fields)]
    return []


def trust(module, agent):
    params, der, result = module.params, None, {}
    if params["certificate"] is not None:
        try:
            der = pem.first_certificate(params["certificate"])
        except ValueError as error:
            module.fail_json(msg="certificate: %s" % error)
        result["fingerprint"] = pem.fingerprint(der)
    trusted = {entry["fingerprint"]: entry for entry in agent.get("/1.0/certificates?recursion=1")}
    removed = sorted(surplus(params, trusted, result.get("fingerprint")))
    # Old certificates go last: they stay if the new one is refused.
    requests = plan(params, trusted, der) if params["state"] == "present" else []
    requests += [("DELETE", api.path_of("certificates", fingerprint)) for fingerprint in removed]
    if not module.check_mode:
        for request in requests:
            agent.request(*request)
    return {"changed": bool(requests), "removed": removed, **result}


def main():
    spec = {
        "name": {"type": "str", "required": True},
        "certificate": {"type": "str"},
        "type": {"type": "str", "choices": ["client", "metrics"], "default": "client"},
        "projects": {"type": "list", "elements": "str"},
        "description": {"type": "str"},
        "exclusive": {"type": "bool", "default": False},
        "state": {"type": "str", "choices": ["present", "absent"], "default": "present"},
        **api.SOCKET_SPEC,
    }
    api.run(AnsibleModule(spec, required_if=[("state", "present", ["certificate"])], supports_check_mode=True), trust)


if __name__ == "__main__":
    main()
