"""Has `promtool test rules` show that each alert fires in its case of cases.yml, and that none does when all is well.

It also ties the series of cases.yml to the product: queries.py finds them in a real cluster, or they are optional and
found in the source. Rules and panels may name no others.
"""

import json
import re
import subprocess
import sys
import tempfile

import shipped

MEMBERS = ["node1", "node2", "node3"]
# The series have one value a minute. The longest `for` must fit in.
MINUTES = 45


def check_names():
    known = {shipped.parse_series(series)[0] for series in shipped.CASES["well"]}
    used = shipped.metrics_in(json.dumps([shipped.RULES, shipped.DASHBOARD]))
    assert used <= known, f"not in cases.yml: {used - known}"
    for name, (file, literal) in shipped.OPTIONAL.items():
        assert f'"{literal}"' in (shipped.ROOT / file).read_text(), f"{file} does not define {name}"
    alerts = {rule["alert"] for rule in shipped.RULES}
    assert alerts == set(shipped.CASES["ill"]), f"alerts and cases differ: {alerts ^ set(shipped.CASES['ill'])}"
    page = (shipped.ROOT / "node/docs/monitoring.md").read_text()
    described = set(re.findall(r"^\| `(Basalt\w+)`", page, re.MULTILINE))
    assert alerts == described, f"alerts and their page differ: {alerts ^ described}"


def input_series(changes):
    """Returns the series of a healthy cluster, with these changes."""
    assert set(changes) <= set(shipped.CASES["well"]), changes
    found = []
    for series, values in {**shipped.CASES["well"], **changes}.items():
        name, labels = shipped.parse_series(series)
        for member, value in zip(MEMBERS, values if isinstance(values, list) else [values] * len(MEMBERS)):
            if value is not None:
                text = ",".join(f'{key}="{text}"' for key, text in {**labels, "job": "basalt", "member": member}.items())
                found.append({"series": f"{name}{{{text}}}", "values": str(value) if " " in str(value) else line(value)})
    return found


def line(value):
    """Returns promtool's notation for a constant, or for `START+STEP`."""
    return f"{value}x{MINUTES}" if "+" in str(value) else f"{value}+0x{MINUTES}"


def expect(expression, labels):
    """Returns the test that, at the end, the expression has exactly the series with these labels, each with the value 1."""
    return {"expr": expression, "eval_time": f"{MINUTES}m", "exp_samples": [{"labels": text, "value": 1} for text in labels]}


def tests():
    quiet = expect(f"count_over_time(ALERTS[{MINUTES}m])", [])
    panels = [expect(f"group({query})", ["{}"]) for _, query in shipped.panel_queries()]
    yield {"name": "all is well", "interval": "1m", "input_series": input_series({}), "promql_expr_test": [quiet] + panels}
    for alert, case in shipped.CASES["ill"].items():
        firing = [f'{{alertname="{name}"}}' for name in [alert] + case.get("also", [])]
        test = expect('group by (alertname) (ALERTS{alertstate="firing"})', firing)
        yield {"name": alert, "interval": "1m", "input_series": input_series(case["series"]), "promql_expr_test": [test]}


def main():
    check_names()
    suite = {"rule_files": [str(shipped.FILES / "rules.yml")], "evaluation_interval": "5m", "tests": list(tests())}
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump(suite, file)
        file.flush()
        sys.exit(subprocess.run(["promtool", "test", "rules", file.name], check=False).returncode)


main()
