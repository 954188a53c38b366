"""Replaces generated values by those of existing objects, so that requests get further than the first check of a name.

Every choice depends only on the generated value: the same seed gives the same requests.
"""

import json
import os
import zlib

import schemathesis

# Names of existing objects: {"instances": ["c1"], "fingerprint": [...], ...}.
KNOWN = json.loads(os.environ["BASALT_KNOWN"])

# The fingerprint of the certificate that the test run uses.
OWN = os.environ["BASALT_OWN"]


def remainder(value, divisor):
    return zlib.crc32(repr(value).encode("utf-8", "backslashreplace")) % divisor


def pick(value, choices):
    return choices[remainder(value, len(choices))]


def replaces(value):
    """Whether a value is replaced by a valid one: nine times out of ten, as a body has many fields."""
    return remainder(value, 10) > 0


# Names for new objects, so that later requests find them again.
NEW = ["n%d" % number for number in range(8)]


def known(path, name):
    """Existing names for a path parameter, by its own name or else by the kind of object before it."""
    if name in KNOWN:
        return KNOWN[name]
    parts = path.split("/")
    at = parts.index("{%s}" % name)
    kind = "aliases" if parts[at - 1] == "aliases" else parts[at - 1] if parts[2] == "cluster" else parts[2]
    return KNOWN.get(kind, [])


@schemathesis.hook
def map_path_parameters(context, path_parameters):
    if not path_parameters:
        return path_parameters
    result = dict(path_parameters)
    for name, value in path_parameters.items():
        choices = known(context.operation.path, name)
        if choices and replaces(value):
            result[name] = pick(value, choices + (NEW if name == "name" else []))
    return result


@schemathesis.hook
def before_call(context, case, kwargs):
    """Keeps the run from deleting its own certificate. A prefix like "0" may match it by chance, and some requests have
    values that no other hook sees."""
    named = str((case.path_parameters or {}).get("fingerprint", "")).lower()
    if "/certificates/" in case.path and OWN.startswith(named):
        case.path_parameters["fingerprint"] = KNOWN["fingerprint"][0]
    named = str((case.path_parameters or {}).get("name", "")).lower()
    if "/identities/tls/" in case.path and (OWN.startswith(named) or named == "schemathesis"):
        case.path_parameters["name"] = KNOWN["fingerprint"][0]


@schemathesis.hook
def map_query(context, query):
    if not query:
        return query
    result = dict(query)
    for name, choices in (("project", KNOWN["projects"]), ("target", KNOWN["members"]), ("path", KNOWN["paths"])):
        if name in result and replaces(result[name]):
            result[name] = pick(result[name], choices)
    # Together they are refused; one request in ten tests that.
    if "all-projects" in result and "project" in result and replaces(query):
        del result["project"]
    if "filter" in result and remainder(result["filter"], 3):
        result["filter"] = pick(result["filter"], ["name eq c1", "status eq running and not name eq x", ""])
    return result


@schemathesis.hook
def map_headers(context, headers):
    # A generated ETag never matches.
    if headers and "If-Match" in headers and replaces(headers["If-Match"]):
        headers = {k: v for k, v in headers.items() if k != "If-Match"}
    return headers


CONFIGS = {
    "instances": [{"limits.cpu": "1"}, {"limits.memory": "64MiB", "user.a": "b"}, {"boot.autostart": "true"}],
    "profiles": [{"limits.processes": "100"}, {"environment.A": "b"}],
    "networks": [{"ipv4.address": "none"}, {"user.a": "b"}, {"ipv4.nat": "false"}],
    "storage-pools": [{"user.a": "b"}],
    "projects": [{"user.a": "b"}],
}


@schemathesis.hook
def map_body(context, body):
    if not isinstance(body, dict):
        return body
    result = dict(body)
    kind = (context.operation.path.split("/") + ["", ""])[2]
    for name in ("name", "server_name"):
        if isinstance(result.get(name), str) and replaces(result[name]):
            result[name] = pick(result[name], NEW)
    if isinstance(result.get("config"), dict) and replaces(result["config"]):
        result["config"] = pick(result["config"], CONFIGS.get(kind, [{"user.a": "b"}]))
    if isinstance(result.get("devices"), dict) and replaces(result["devices"]):
        result["devices"] = pick(result["devices"], [{}, {"eth7": {"type": "none"}}])
    if isinstance(result.get("profiles"), list) and replaces(result["profiles"]):
        result["profiles"] = pick(result["profiles"], [[], ["default"]])
    if isinstance(result.get("source"), dict) and replaces(result["source"]):
        result["source"] = pick(result["source"], [{"type": "none"}, {"type": "copy", "source": "c1"}])
    for name in ("type", "architecture", "instance_type", "driver"):
        if isinstance(result.get(name), str) and replaces(result[name]):
            result[name] = {"driver": "dir"}.get(name, "")
    if isinstance(result.get("command"), list) and replaces(result["command"]):
        result["command"] = ["true"]
    return result
