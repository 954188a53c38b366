#!/usr/bin/env python3
"""Runs the second tier of tests in parts, and records the results in docs/deep.md and the manual. See deep.toml.

deep.py run [PART...] runs these parts; by default, the one that is most out of date
deep.py run all       runs the parts that have not passed on this commit
deep.py run release   does the same for the parts that a release needs
deep.py stale         lists the parts whose directories have changed since they last passed
deep.py write         updates both pages after a change of deep.toml
deep.py check         fails unless every ignored test belongs to a part
"""

import datetime
import fnmatch
import hashlib
import json
import os
import shutil
import subprocess
import sys
import threading
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "tests/docs/deep.md"
MANUAL = ROOT / "node/docs/tested.md"
CONFIG = tomllib.loads((ROOT / "tests/deep.toml").read_text())
STAMPS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "deep-stamps"
CARGO = os.environ.get("CARGO", "cargo")
SELECTION = ["--workspace", "--profile", "deep", "--run-ignored", "only", "--cargo-quiet"]
LIMIT_MINUTES = 20
PAGES_LOCK = threading.Lock()
HEADER = "| part | covers | last passed | commit | minutes | last run |\n|---|---|---|---|---|---|\n"
MANUAL_HEADER = "| feature | tested on |\n|---|---|\n"


@dataclass
class Part:
    """An entry of deep.toml."""

    name: str
    covers: list[str]
    tests: str = ""
    command: str = ""
    one_core: bool = False


@dataclass
class Record:
    """A row of the page, after the part's name and directories."""

    date: str = "never"
    commit: str = ""
    minutes: str = ""
    last_run: str = "never"


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True, errors="replace").stdout


def ignored_tests(filterset: str) -> list[str]:
    """Returns a filterset for each ignored test that matches."""
    listing = json.loads(output(CARGO, "nextest", "list", *SELECTION, "--message-format", "json", "-E", filterset))
    return [
        f"binary_id(={binary}) & test(={name})"
        for binary, suite in listing["rust-suites"].items()
        for name, case in suite["testcases"].items()
        if case["filter-match"]["status"] == "matches"
    ]


def read_records() -> dict[str, Record]:
    rows = PAGE.read_text().partition(HEADER)[2].splitlines()
    cells = ([cell.strip(" `") for cell in row.split("|")[1:-1]] for row in rows)
    return {row[0]: Record(*row[2:]) for row in cells if row}


def tested_on(environment: str, records: list[Record]) -> str:
    """The manual names an environment only if all parts of the feature have passed, and none has failed since."""
    if any(record.date == "never" or record.last_run.endswith("failed") for record in records):
        return "**not verified**"
    return environment


def render(parts: list[Part], records: dict[str, Record]) -> dict[Path, str]:
    """Returns the text of both pages, each of which ends with its table."""
    known = {part.name: records.get(part.name, Record()) for part in parts}
    by_part = [[f"`{part.name}`", ", ".join(part.covers), *astuple(known[part.name])] for part in parts]
    by_feature = [
        [feature, tested_on(environment, [known[name] for name in fnmatch.filter(known, pattern)])]
        for feature, environment, pattern in CONFIG["tested"]
    ]
    return {
        page: page.read_text().partition(header)[0] + header + "".join(f"| {' | '.join(row)} |\n" for row in rows)
        for page, header, rows in [(PAGE, HEADER, by_part), (MANUAL, MANUAL_HEADER, by_feature)]
    }


def write(parts: list[Part], records: dict[str, Record]) -> None:
    for page, text in render(parts, records).items():
        page.write_text(text)


def stale(parts: list[Part], records: dict[str, Record]) -> list[Part]:
    """Returns the parts that must run, the one that was tried longest ago first."""

    def is_current(part: Part) -> bool:
        record = records.get(part.name, Record())
        compare = ["git", "diff", "--quiet", record.commit.rstrip("+"), "--", *part.covers, ":!*.md"]
        passed = record.last_run.endswith("passed")
        return passed and subprocess.run(compare, cwd=ROOT, stderr=subprocess.DEVNULL, check=False).returncode == 0

    return sorted((part for part in parts if not is_current(part)), key=lambda part: last_tried(part, records))


def last_tried(part: Part, records: dict[str, Record]) -> str:
    return records.get(part.name, Record()).last_run.replace("never", "")


def run_steps(part: Part, stamps: Path) -> tuple[str, float]:
    """Runs each test without a stamp. Returns the result, and the seconds that all passed tests have taken."""
    tests = ignored_tests(part.tests) if part.tests else []
    steps = [[CARGO, "nextest", "run", *SELECTION, "--no-capture", "-E", test] for test in tests]
    skipped = stamps / "skipped"
    env = {**os.environ, "CARGO": CARGO, "BASALT_SKIPPED": str(skipped)}
    result, seconds = "passed", 0.0
    for step in steps or [["sh", "-ec", part.command or "echo no test matches; false"]]:
        stamp = stamps / hashlib.sha256(step[-1].encode()).hexdigest()
        print(f"== {part.name}: {step[-1]}{': has passed already' if stamp.exists() else ''}", flush=True)
        if not stamp.exists():
            skipped.unlink(missing_ok=True)
            begun = time.monotonic()
            if subprocess.run(step, cwd=ROOT, env=env, check=False).returncode != 0:
                result = "failed"
                continue
            if skipped.exists():
                result = "skipped" if result == "passed" else result
                continue
            # Renamed into place, so that an interrupted run leaves no empty stamp.
            (stamps / "new").write_text(str(time.monotonic() - begun))
            (stamps / "new").rename(stamp)
        seconds += float(stamp.read_text())
    return result, seconds


def revision() -> tuple[str, str]:
    """Returns the last commit of code, and the uncommitted changes. A commit of the results changes neither."""
    commit = output("git", "log", "-1", "--format=%H", "--", ":!*.md")[:8]
    changes = output("git", "diff", "HEAD", "--", ":!*.md")
    return commit + ("+" if changes else ""), changes


def run(part: Part, parts: list[Part]) -> bool:
    commit, changes = revision()
    stamps = STAMPS / part.name / hashlib.sha256((commit + changes).encode()).hexdigest()[:16]
    stamps.mkdir(parents=True, exist_ok=True)
    result, seconds = run_steps(part, stamps)

    with PAGES_LOCK:
        records, today = read_records(), datetime.datetime.now(datetime.UTC).date().isoformat()
        if result == "passed":
            shutil.rmtree(stamps.parent)
            over = " (over the limit)" if seconds > LIMIT_MINUTES * 60 else ""
            records[part.name] = Record(today, commit, f"{seconds / 60:.1f}{over}")
        records.setdefault(part.name, Record()).last_run = f"{today} {result}"
        write(parts, records)
    print(f"== {part.name}: {result}; see {PAGE.relative_to(ROOT)}", flush=True)
    return result == "passed"


def run_several(selected: list[Part], parts: list[Part]) -> str | int:
    """Runs the parts that use one core in parallel, and then each of the others alone."""
    parallel = [part for part in selected if part.one_core]
    with ThreadPoolExecutor(int(os.environ.get("JOBS", "2"))) as pool:
        passed = dict(pool.map(lambda part: (part.name, run(part, parts)), parallel))
    passed |= {part.name: run(part, parts) for part in selected if not part.one_core}
    failed = [name for name in passed if not passed[name]]
    return f"Not passed: {' '.join(failed)}" if failed else 0


def run_remaining(required: list[Part], parts: list[Part]) -> str | int:
    commit, changes = revision()
    if changes:
        return "The work tree has uncommitted changes. Commit them, so that all parts run on one commit."
    records = read_records()
    done = [name for name, record in records.items() if record.commit == commit and record.last_run.endswith("passed")]
    remaining = [part for part in required if part.name not in done]
    print(f"== {len(required) - len(remaining)} of {len(required)} parts have passed on {commit}", flush=True)
    return run_several(remaining, parts)


def check(parts: list[Part], subprocesses: str) -> list[str]:
    filtersets = [part.tests for part in parts if part.tests]
    orphans = ignored_tests("not (" + " | ".join(f"({tests})" for tests in [subprocesses, *filtersets]) + ")")
    errors = [f"no part in tests/deep.toml runs {test}" for test in orphans]
    errors += [f"{p.name}: {path} does not exist" for p in parts for path in p.covers if not (ROOT / path).exists()]
    names = {part.name for part in parts}
    errors += [f"the release set has an unknown part {name}" for name in CONFIG["release"] if name not in names]
    outdated = [page for page, text in render(parts, read_records()).items() if page.read_text() != text]
    errors += [f"{page.relative_to(ROOT)} is out of date: run tests/deep.py write" for page in outdated]
    return errors


def main() -> str | int:
    parts = [Part(name, **entry) for name, entry in CONFIG["parts"].items()]
    by_name = {part.name: part for part in parts}
    match sys.argv[1:]:
        case ["run"]:
            records = read_records()
            due = stale(parts, records) or sorted(parts, key=lambda part: last_tried(part, records))
            return run_several(due[:1], parts)
        case ["run", "all"]:
            return run_remaining(parts, parts)
        case ["run", "release"]:
            return run_remaining([by_name[name] for name in CONFIG["release"]], parts)
        case ["run", *names]:
            if unknown := [name for name in names if name not in by_name]:
                return f"there is no part {unknown[0]}; the parts are: {' '.join(by_name)}"
            return run_several([by_name[name] for name in dict.fromkeys(names)], parts)
        case ["stale"]:
            if due := stale(parts, read_records()):
                print("Out of date, for `make deep PART=name`:", *(part.name for part in due))
            return 0
        case ["write"]:
            write(parts, read_records())
            return 0
        case ["check"]:
            return "\n".join(check(parts, CONFIG["subprocesses"])) or 0
        case _:
            return __doc__


if __name__ == "__main__":
    sys.exit(main())
