# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

"""Certificates in PEM format."""

from __future__ import absolute_import, division, print_function

__metaclass__ = type

import base64
import hashlib
import re

BLOCK = re.compile(r"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)


def first_certificate(text):
    """Returns the first certificate in DER format, without any key or chain beside it. Raises ValueError if there is none."""
    block = BLOCK.search(text)
    if not block:
        raise ValueError("there is no certificate in PEM format")
    return base64.b64decode("".join(block.group(1).split()), validate=True)


def fingerprint(der):
    return hashlib.sha256(der).hexdigest()
