"""Runs the queries of the dashboard and of the alerts in a Prometheus that scrapes a cluster with a running instance.

    queries.py URL [--all]

Every query of a panel must return data, and every metric must exist with the labels that cases.yml gives it. Those of
`shipped.OPTIONAL` may be missing, unless there is `--all`; rules.py checks them in another way.
"""

import argparse
import json
import re
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

import shipped

# Seconds to wait for data. A rate needs two scrapes, and pools are measured periodically.
PATIENCE = 90
# Labels that Prometheus adds to all series of a member.
OF_TARGET = {"__name__", "job", "instance", "member"}


def ask(url, expression):
    """Returns the labels of each series in the result."""
    request = f"{url}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as answer:
            return [series["metric"] for series in json.load(answer)["data"]["result"]]
    except urllib.error.HTTPError as error:
        sys.exit(f"{expression}: {error.read().decode()}")


def faults(url, excused):
    """Yields what is wrong at this moment."""
    for series in shipped.CASES["well"]:
        name, labels = shipped.parse_series(series)
        found = ask(url, name + '{job="basalt", member!=""}')
        if not found and name not in excused:
            yield f"there is no metric {name}"
        if found and set(found[0]) - OF_TARGET != set(labels):
            yield f"{name} has the labels {sorted(found[0])}"
    for title, query in shipped.panel_queries():
        if not ask(url, query) and not shipped.metrics_in(query) & excused:
            yield f"panel {title}: no data for {query}"
    for variable in shipped.DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            if not any(label in series for series in ask(url, selector)):
                yield f"variable {variable['name']}: no values"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url")
    parser.add_argument("--all", action="store_true")
    arguments = parser.parse_args()
    url, deadline = arguments.url.rstrip("/"), time.monotonic() + PATIENCE
    while True:
        absent = set() if arguments.all else {name for name in shipped.OPTIONAL if not ask(url, name)}
        wrong = list(faults(url, absent))
        if not wrong:
            break
        if time.monotonic() > deadline:
            sys.exit("\n".join(wrong))
        time.sleep(0.5)
    # Whether an alert holds depends on the machine, for example on its free space. Here it only has to be evaluated.
    holding = [rule["alert"] for rule in shipped.RULES if ask(url, rule["expr"])]
    print(f"{len(list(shipped.panel_queries()))} queries of panels and {len(shipped.RULES)} of alerts were run")
    print("optional metrics that are missing:", ", ".join(sorted(absent)) or "none")
    print("alerts whose condition holds:", ", ".join(holding) or "none")


main()
