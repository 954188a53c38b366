# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

"""Client of the API of a member over HTTPS, which knows the cluster by the fingerprint of its certificate."""

from __future__ import absolute_import, division, print_function

__metaclass__ = type

import http.client
import ssl
from urllib.parse import urlsplit

from ansible_collections.basalt.cluster.plugins.module_utils import api, pem

PORT = 8443
# Seconds to wait for a connection. A member that is off must not hold up the question to the next one for long.
CONNECT = 5


class PinnedConnection(http.client.HTTPSConnection):
    def __init__(self, address, context, fingerprint):
        super().__init__(*address, timeout=CONNECT, context=context)
        self.fingerprint = fingerprint

    def connect(self):
        super().connect()
        shown = pem.fingerprint(self.sock.getpeercert(binary_form=True))
        if shown != self.fingerprint:
            raise OSError("the server's certificate has the fingerprint %s, not %s" % (shown, self.fingerprint))
        self.sock.settimeout(api.ANSWER)


def client_context(certificate, key):
    """Returns the TLS settings of a client with these files."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The cluster's certificate names only its first member. The fingerprint is checked instead, before any request.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(certificate, key)
    return context


class HttpsApi(api.Api):
    def __init__(self, url, context, fingerprint):
        super().__init__(url)
        parts = urlsplit(url)
        if parts.scheme != "https" or not parts.hostname:
            raise ValueError("%s is not of the form https://HOST or https://HOST:PORT" % url)
        self.address = (parts.hostname, parts.port or PORT)
        self.context = context
        self.fingerprint = fingerprint

    def connection(self):
        return PinnedConnection(self.address, self.context, self.fingerprint)
