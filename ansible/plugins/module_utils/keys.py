# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

"""Configuration keys as playbooks write them, and as the API takes them."""

from __future__ import absolute_import, division, print_function

__metaclass__ = type


def text_of(value):
    """Returns a YAML value as the API writes it. None becomes the empty text, which unsets a key."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return ",".join(text_of(item) for item in value)
    return "" if value is None else str(value)


def differences(wanted, present):
    """Returns those of the wanted keys that have another value at present."""
    texts = {key: text_of(value) for key, value in wanted.items()}
    return {key: text for key, text in texts.items() if present.get(key, "") != text}


def merged(present, changes):
    """Returns all keys after the changes."""
    return {key: text for key, text in {**present, **changes}.items() if text != ""}
