#!/usr/bin/python
# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

from __future__ import absolute_import, division, print_function

__metaclass__ = type

DOCUMENTATION = r"""
module: ovn_authority
short_description: Keep a certificate authority for OVN, and the certificates that it has issued
description:
  - All of it is in one file, which can be copied to other hosts. Needs OpenSSL 3.
  - Certificates are valid for ten years, and are renewed in the last one.
  - The result has private keys, so use C(no_log).
author: The Basalt developers (!UNKNOWN)
options:
  path:
    description: The file, which is created if necessary.
    type: path
    required: true
  names:
    description: Who needs a certificate.
    type: list
    elements: str
    required: true
"""

EXAMPLES = r"""
- name: Issue certificates
  basalt.cluster.ovn_authority:
    path: /etc/ovn/authority.json
    names: [node1, node2]
  no_log: true
"""

RETURN = r"""
authority:
  description: Its C(certificate) and C(key), as PEM. Both are empty if check mode has not created them.
  type: dict
  returned: always
issued:
  description: The same for each name.
  type: dict
  returned: always
content:
  description: The content of the file.
  type: str
  returned: always
"""

import json
import os

from ansible.module_utils.basic import AnsibleModule

YEAR = 365


def generate(module, name, options):
    if module.check_mode:
        return {"certificate": "", "key": ""}
    # No configuration file, as that of the system would make each certificate an authority.
    command = ["openssl", "req", "-config", os.devnull, "-x509", "-nodes", "-subj", "/O=Basalt/CN=" + name, "-keyout", "-"]
    output = module.run_command(command + ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"] + options, check_rc=True)[1]
    start = output.index("-----BEGIN CERTIFICATE")
    return {"certificate": output[start:], "key": output[:start]}


def issue(module, authority, name):
    signer = os.path.join(module.tmpdir, "authority.pem")
    write(signer, authority["key"] + authority["certificate"])
    options = ["-CA", signer, "-days", str(10 * YEAR), "-addext", "extendedKeyUsage=serverAuth,clientAuth"]
    return generate(module, name, options)


def expires_soon(module, issued):
    command = ["openssl", "x509", "-noout", "-checkend", str(YEAR * 86400)]
    return module.run_command(command, data=issued["certificate"])[0] != 0


def write(path, text):
    with open(os.open(path + ".new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="ascii") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    os.rename(path + ".new", path)


def read(module, path):
    if os.path.exists(path):
        with open(path, encoding="ascii") as file:
            return json.load(file)
    options = ["-days", str(50 * YEAR), "-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=critical,keyCertSign"]
    return {"authority": generate(module, "OVN authority", options), "issued": {}}


def main():
    spec = {"path": {"type": "path", "required": True}, "names": {"type": "list", "elements": "str", "required": True}}
    module = AnsibleModule(spec, supports_check_mode=True)
    held = read(module, module.params["path"])
    due = [name for name in module.params["names"] if name not in held["issued"] or expires_soon(module, held["issued"][name])]
    held["issued"].update({name: issue(module, held["authority"], name) for name in due})
    content = json.dumps(held, indent=1, sort_keys=True)
    if due and not module.check_mode:
        write(module.params["path"], content)
    module.exit_json(changed=bool(due), content=content, **held)


if __name__ == "__main__":
    main()
