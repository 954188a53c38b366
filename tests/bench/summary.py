#!/usr/bin/env python3
"""Copies selected figures from tests/docs/bench.md into the manual and the README, so that each has one source.

summary.py write   updates both pages
summary.py check   fails if a page is out of date
"""

import re
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "tests/docs/bench.md"
MANUAL = ROOT / "node/docs/bench.md"
README = ROOT / "README.md"
# The ratio before a median, and the range after it.
STATISTICS = re.compile(r"^[\d.]+x( \[[^]]*\])?: | \([^()]*n=\d+\)")
LONG_DURATION = re.compile(r"\b(\d{4,}) ms")


@dataclass
class Figure:
    """A row of the summary."""

    title: str
    part: str
    # The first cell of a row in the part's table. Of several such rows, the last is used.
    row: str
    # The name and row of the other program, unless the figure's own row has it.
    peer: tuple[str, str] | None = None
    in_readme: bool = False


FIGURES = {
    "instances": [
        Figure("launch a container from a cached image", "front", "launch from a cached image", in_readme=True),
        Figure("start a container", "engine", "container start"),
        Figure("run `true` in a container", "front", "exec of true"),
        Figure("start an emulated VM", "machines", "start of a VM", ("bare QEMU", "start of a VM, bare QEMU")),
        Figure(
            "list 1,000 instances",
            "front",
            "list of 1,000, recursion 2",
            ("Incus 6.0.4", "list of 1,000, recursion 2, Incus 6.0.4"),
            in_readme=True,
        ),
        Figure("list 5,000 instances", "growth", "list of 5,000, recursion 2"),
        Figure("load 5,000 instances in the web console", "web", "table of 5,000 usable, empty cache"),
    ],
    "cluster": [
        Figure("changes from 1 client, three members", "raft", "put, 1 client(s)"),
        Figure("changes from 16 clients, three members", "raft", "put, 16 client(s)"),
        Figure("the same through a follower", "cluster", "PATCH through a follower, 16 client(s)"),
        Figure("changes from 16 clients, 30 members", "members", "30 members, PATCH, 16 client(s)"),
        Figure("changes from 1 client, 1,000 members", "scale", "PATCH among 20,000, 1 client"),
        Figure(
            "from the leader's crash to the next change",
            "raft",
            "leader killed to next commit",
            ("etcd, one trial", "etcd's leader killed to next commit"),
            in_readme=True,
        ),
        Figure("memory of an idle `basaltd`", "raft", "idle basaltd, resident memory"),
        Figure("memory with 5,000 stopped instances", "growth", "memory with 5,000, after the writes and lists"),
        Figure("memory of the leader of 1,000 members", "scale", "memory of the leader"),
        Figure("size of the program `basaltd`", "raft", "basaltd, stripped"),
    ],
    "availability": [
        Figure(
            "pause in the live migration of an emulated VM with 192 MiB",
            "live",
            "live migration of a VM, paused",
            in_readme=True,
        ),
        Figure(
            "the same with 768 MiB and multifd, which is off by default",
            "transfer",
            "idle VM, paused",
            ("bare QEMU", "idle VM, paused, bare QEMU"),
        ),
        Figure("downtime in the move of a container", "live", "move of a container, down"),
        Figure("failover of a container, default lease (one trial)", "live", "failover, 20 s lease", in_readme=True),
        Figure("failover of a container, lease of 5 s", "live", "failover, 5 s lease"),
    ],
    "storage": [
        Figure("snapshot on Btrfs", "pools", "snapshot, btrfs"),
        Figure("copy 1 GiB to another member, Btrfs", "streams", "copy of 1 GiB to a member, btrfs"),
        Figure("first backup of 200 MiB", "backups", "first backup of 200 MiB, btrfs"),
        Figure("backup after a change of 1%", "backups", "incremental backup of 200 MiB, 1% changed, btrfs"),
        Figure("restore 200 MiB", "backups", "restore of 200 MiB, btrfs"),
    ],
    "network": [
        Figure("TCP between guests on two members", "span", "TCP between guests on two members"),
        Figure("TCP between the guests of a tenant", "confinement", "TCP within a project"),
        Figure("TCP of a tenant through NAT", "confinement", "TCP through NAT"),
        Figure("add an ACL of 1,000 rules to 50 interfaces", "acls", "adding an ACL of 1,000 rules to 50 interfaces"),
    ],
}


def section(name: str) -> re.Pattern[str]:
    return re.compile(f"(?<=<!-- begin {name} -->\n).*?(?=<!-- end {name} -->)", re.DOTALL)


def read_part(results: str, part: str) -> list[str]:
    return "".join(section(part).findall(results)).splitlines()


def result(results: str, part: str, row: str) -> str:
    """Returns the medians of a row. A part that failed or was skipped lacks some rows."""
    cells = [line.split("|")[2].strip() for line in read_part(results, part) if line.startswith(f"| {row} |")]
    if not cells:
        return "not measured"
    return LONG_DURATION.sub(lambda found: f"{int(found[1]) / 1000:.1f} s", STATISTICS.sub("", cells[-1]))


def hardware(results: str, part: str) -> str:
    return "".join(line.partition(", Linux ")[0] for line in read_part(results, part) if " core(s), " in line)


def cells(results: str, figure: Figure) -> list[str]:
    own, _, comparison = result(results, figure.part, figure.row).partition("; ")
    if figure.peer:
        name, row = figure.peer
        comparison = f"{name}: {result(results, figure.part, row)}"
    return [figure.title, own, comparison]


def table(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |\n" for row in [header, *rows]]
    lines.insert(1, "|---" * len(header) + "|\n")
    return f"\n{''.join(lines)}\n"


def fill(page: Path, sections: dict[str, str]) -> str:
    text = page.read_text()
    for name, content in sections.items():
        if len(pieces := section(name).split(text)) != 2:
            sys.exit(f"{page.relative_to(ROOT)} needs <!-- begin {name} --> and <!-- end {name} --> once")
        text = content.join(pieces)
    return text


def render() -> dict[Path, str]:
    results = RESULTS.read_text()
    figures = [figure for group in FIGURES.values() for figure in group]
    hosts = list(dict.fromkeys(hardware(results, figure.part) for figure in figures))
    header = ["", "Basalt", "for comparison"]

    def row(figure: Figure) -> list[str]:
        return [*cells(results, figure), f"`{figure.part}`", str(hosts.index(hardware(results, figure.part)) + 1)]

    manual = {name: table([*header, "part", "host"], [row(one) for one in group]) for name, group in FIGURES.items()}
    manual["hosts"] = table(["host", "hardware"], [[str(number), host] for number, host in enumerate(hosts, 1)])
    readme = {"figures": table(header, [cells(results, figure) for figure in figures if figure.in_readme])}
    return {MANUAL: fill(MANUAL, manual), README: fill(README, readme)}


def main() -> str | int:
    match sys.argv[1:]:
        case ["write"]:
            for page, text in render().items():
                page.write_text(text)
            return 0
        case ["check"]:
            outdated = [page.relative_to(ROOT) for page, text in render().items() if page.read_text() != text]
            return "\n".join(f"{page} is out of date: run tests/bench/summary.py write" for page in outdated) or 0
        case _:
            return __doc__


if __name__ == "__main__":
    sys.exit(main())
