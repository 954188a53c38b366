"""The alert rules and the dashboard of the Ansible role `monitoring`, and the series that they rely on."""

import json
import re
from pathlib import Path

import yaml

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
FILES = ROOT / "ansible/roles/monitoring/files"
RULES = yaml.safe_load((FILES / "rules.yml").read_text())["groups"][0]["rules"]
DASHBOARD = json.loads((FILES / "dashboard.json").read_text())
CASES = yaml.safe_load((HERE / "cases.yml").read_text())

# Metrics that a healthy cluster may lack, each with the file that defines it and its name there.
OPTIONAL = {
    # Only with a standby copy or a backup target, or after a trial restore.
    **{
        f"basalt_{name}": ("node/tests/metrics.rs", f"basalt_{name}")
        for name in ["standby_age_seconds", "backup_last_success_timestamp_seconds", "backup_verified", "backup_verified_timestamp_seconds"]
    },
    "basalt_backup_target_verdict": ("api/src/metrics/protection.rs", "basalt_backup_target_verdict"),
    "basalt_instance_protection": ("api/src/metrics/protection.rs", "basalt_instance_protection"),
    # Only where the kernel counts accesses to disks, or for disks with a size.
    **{
        f"basalt_instance_{name}": ("api/src/metrics/text.rs", name)
        for name in ["disk_read_bytes_total", "disk_written_bytes_total", "filesystem_avail_bytes", "filesystem_size_bytes"]
    },
}


def metrics_in(text):
    return set(re.findall(r"\bbasalt_\w+", text))


def panel_queries():
    """Yields the title of a panel with each of its queries, as Grafana sends it when all members and projects are chosen."""
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", []):
            query = target["expr"].replace("$__rate_interval", "4m")
            for variable in DASHBOARD["templating"]["list"]:
                if "allValue" in variable:
                    query = query.replace("$" + variable["name"], variable["allValue"])
            yield panel["title"], query


def parse_series(text):
    """Returns the name and the labels of `name{label="value"}`."""
    return text.partition("{")[0], dict(re.findall(r'(\w+)="([^"]*)"', text))
