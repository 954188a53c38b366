# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

"""Client of the API of the agent on the managed host, through its unix socket."""

from __future__ import absolute_import, division, print_function

__metaclass__ = type

import http.client
import json
import socket
import time
from urllib.parse import quote

SOCKET_SPEC = {"socket": {"type": "path", "default": "/var/lib/basalt/unix.socket"}}

# Seconds for which a request is repeated while the cluster elects a leader.
ELECTION = 30
# Seconds that one request may take. The longest is the creation of a storage pool.
ANSWER = 120


class ApiError(Exception):
    """A refused or failed request. `code` is its HTTP status, or None if the agent does not answer."""

    def __init__(self, code, message, cause=None):
        super().__init__(message)
        self.code = code
        self.cause = cause

    @property
    def is_uninitialised(self):
        """Whether the agent runs, but is not a member of a cluster."""
        return self.cause == "not-initialised"


class UnixConnection(http.client.HTTPConnection):
    def __init__(self, path):
        super().__init__("basalt", timeout=ANSWER)
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.path)


def path_of(*segments):
    """Returns the path below /1.0 with these segments, each of which may contain any character."""
    return "/".join(["/1.0"] + [quote(segment, safe="") for segment in segments])


class Api:
    def __init__(self, path):
        self.path = path
        # Whether the last answer came from a member that is cut off from the majority.
        self.was_stale = False

    def connection(self):
        return UnixConnection(self.path)

    def get(self, path):
        return self.request("GET", path)

    def find(self, path):
        """Returns the object, or None if there is none."""
        try:
            return self.get(path)
        except ApiError as error:
            if error.code == 404:
                return None
            raise

    def request(self, method, path, body=None):
        """Returns the metadata of the answer. For an operation, waits for its end and returns its metadata."""
        answer = self.send(method, path, body)
        if answer["type"] != "async":
            return answer["metadata"]
        while True:
            operation = self.get(answer["operation"].split("?")[0] + "/wait?timeout=30")
            if operation["status_code"] >= 400:
                raise ApiError(operation["status_code"], operation["err"] or operation["status"])
            if operation["status_code"] >= 200:
                return operation["metadata"]

    def send(self, method, path, body=None):
        """Returns the whole answer, without waiting for an operation."""
        deadline = time.monotonic() + ELECTION
        while True:
            try:
                return self.send_once(method, path, body)
            except ApiError as error:
                # A POST may have taken effect, and would not mean the same a second time.
                if error.code != 503 or error.is_uninitialised or method == "POST" or time.monotonic() > deadline:
                    raise
            time.sleep(0.5)

    def send_once(self, method, path, body):
        connection = self.connection()
        try:
            connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            answer = json.load(response)
            self.was_stale = response.getheader("X-Basalt-Stale") is not None
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise ApiError(None, "basaltd does not answer at %s: %s" % (self.path, error)) from error
        finally:
            connection.close()
        if answer["type"] == "error":
            raise ApiError(response.status, answer["error"], answer.get("error_cause", {}).get("type"))
        return answer


def run(module, work):
    """Ends the module with the result of `work(module, api)`, a dictionary, or with the error of the API.

    In check mode, earlier tasks may only have pretended to install the agent and to create the cluster. A module that
    changes something then reports a change, as it would make one.
    """
    try:
        module.exit_json(**work(module, Api(module.params["socket"])))
    except ApiError as error:
        if module.check_mode and (error.code is None or error.is_uninitialised):
            module.exit_json(changed=True)
        module.fail_json(msg=str(error))
