"""The inventory plugin `basalt.cluster.instances`, over the socket and over HTTPS.

    inventory.py SOCKET URL IMAGE

Runs in an empty folder, against a cluster whose default profile has a network. It deletes what it creates there.
"""

import contextlib
import json
import os
import ssl
import subprocess
import sys
import time
from pathlib import Path

SOCKET, URL, IMAGE = sys.argv[1:]
COLLECTION = Path(__file__).resolve().parents[3] / "ansible"
sys.dont_write_bytecode = True
sys.path.insert(0, str(COLLECTION / "plugins/module_utils"))

import api  # noqa: E402
import pem  # noqa: E402

CLUSTER = api.Api(SOCKET)
TEMPLATE = "{{ 6 * 7 }}"
# The same name in two projects.
RUNNING, STOPPED = "twin", "twin.inv-b"


def ansible(settings, program, *arguments):
    Path("test.basalt.yml").write_text(json.dumps({"plugin": "basalt.cluster.instances", **settings}))
    environment = {
        **os.environ,
        "ANSIBLE_COLLECTIONS_PATH": os.getcwd(),
        "ANSIBLE_HOME": os.path.abspath("ansible"),
        "ANSIBLE_INVENTORY_ENABLED": "auto",
        "ANSIBLE_INVENTORY_UNPARSED_FAILED": "1",
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    line = [program, "-i", "test.basalt.yml", *arguments]
    return subprocess.run(line, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def hosts(settings):
    done = ansible(settings, "ansible-inventory", "--list")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["basalt_instances"]["hosts"]


def create(undo, kind, body, query=""):
    CLUSTER.request("POST", f"/1.0/{kind}{query}", body)
    undo.callback(CLUSTER.request, "DELETE", f"/1.0/{kind}/{body['name']}{query}")


def populate(undo):
    """Creates the two instances, and returns the address of the running one."""
    create(undo, "projects", {"name": "inv-b", "config": {"features.profiles": "false"}})
    create(undo, "instances", {"name": "twin", "source": {"type": "none"}}, "?project=inv-b")
    config = {"user.role": "web", "user.note": TEMPLATE}
    create(undo, "instances", {"name": "twin", "description": TEMPLATE, "config": config, "source": {"type": "image", "alias": IMAGE}})
    CLUSTER.request("PUT", "/1.0/instances/twin/state", {"action": "start"})
    undo.callback(CLUSTER.request, "PUT", "/1.0/instances/twin/state", {"action": "stop", "force": True})
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        links = CLUSTER.get("/1.0/instances/twin/state")["network"] or {}
        for entry in links.get("eth0", {}).get("addresses", []):
            if entry["family"] == "inet":
                return entry["address"]
        time.sleep(0.1)
    sys.exit("the guest gets no address")


def over_the_socket(address):
    """Looks at the hosts from a task: only there would a template be evaluated."""
    settings = {
        "socket": SOCKET,
        "compose": {"note": "'note: ' ~ basalt_instance.config['user.note']"},
        "groups": {"described": "basalt_instance.description != ''"},
        "keyed_groups": [{"key": "basalt_instance.config['user.role']", "prefix": "role"}],
    }
    message = "{{ [ansible_host, basalt_instance.description, note | default(''), group_names] }}"
    done = ansible(settings, "ansible", "twin*", "-m", "debug", "-a", json.dumps({"msg": message}), "--tree", "seen")
    assert done.returncode == 0, done.stdout + done.stderr
    seen = {file.name: json.loads(file.read_text())["msg"] for file in Path("seen").iterdir()}

    def groups(project, *more):
        member = CLUSTER.get(f"/1.0/instances/twin?project={project}")["location"]
        ours = ["instances", f"member_{member}", "profile_default", f"project_{project}", "type_container"]
        return sorted(["basalt_" + name.replace("-", "_") for name in ours] + list(more))

    assert seen == {
        RUNNING: [address, TEMPLATE, "note: " + TEMPLATE, groups("default", "basalt_status_running", "described", "role_web")],
        # Without an address, Ansible takes the name.
        STOPPED: [STOPPED, "", "", groups("inv-b", "basalt_status_stopped")],
    }, seen


def with_reserved_names():
    with contextlib.ExitStack() as undo:
        for name in ("all", "localhost"):
            create(undo, "instances", {"name": name, "source": {"type": "none"}})
        assert {"all.default", "localhost.default", RUNNING} <= set(hosts({"socket": SOCKET}))


def over_https():
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -subj /CN=inventory -keyout client.key -out client.crt"
    subprocess.run(make.split(), capture_output=True, check=True)
    der = ssl.PEM_cert_to_DER_cert(Path("client.crt").read_text())
    Path("cluster.crt").write_text(CLUSTER.get("/1.0")["environment"]["certificate"])
    # Nothing listens on the first port, as with a member that is down.
    urls = [URL.rpartition(":")[0] + ":1", URL]
    client = {"urls": urls, "client_cert": "client.crt", "client_key": "client.key"}
    cache = {"cache": True, "cache_plugin": "jsonfile", "cache_connection": "cache"}
    cached = {**client, **cache, "server_cert": "cluster.crt", "projects": ["inv-b"]}

    CLUSTER.request("POST", "/1.0/certificates", {"name": "inventory", "certificate": Path("client.crt").read_text()})
    try:
        assert hosts(cached) == [STOPPED]
        refused = ansible({**client, "server_fingerprint": pem.fingerprint(der)}, "ansible-inventory", "--list")
        assert refused.returncode != 0 and "has the fingerprint" in " ".join(refused.stderr.split()), refused
    finally:
        CLUSTER.request("DELETE", "/1.0/certificates/" + pem.fingerprint(der))
    # The cluster no longer trusts the client, so only the cache can answer.
    assert hosts(cached) == [STOPPED]


def main():
    Path("ansible_collections/basalt").mkdir(parents=True)
    Path("ansible_collections/basalt/cluster").symlink_to(COLLECTION)
    with contextlib.ExitStack() as undo:
        over_the_socket(populate(undo))
        with_reserved_names()
        over_https()


main()
