#!/usr/bin/env python3
"""Compares options and defaults on the pages with what the programs say in their `--help`. It takes a second.

    testing/checks/defaults/run.py      the status is 1 when a page and a program differ

PROGRAMS names another folder than target/debug. A default stands on a page in one of these forms:

    | `--http` | `127.0.0.1:7118` | …      a row of a table with the columns option and default
    256 nodes (`--max-nodes`)             the last number before an option in brackets
    | `balanced` | 900 ms |               a row of a table with the columns profile and T

Every option that stands alone in a piece of code has to be known to one of the programs.
"""
import os
import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[3]
PROGRAMS = pathlib.Path(os.environ.get("PROGRAMS") or ROOT / "target/debug")
PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]
UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "s": 1000}
# Options of other programs, and of ours those that `--help` does not show.
OTHERS = {"--shard", "--stream", "--release", "--test", "--manifest-path", "--max-txn-length", "--max-writes-per-key"}
TABLE = r"^\| {} \|.*\n\|---.*\n((?:\|.*\n)+)"


def help_of(*command):
    """What a program says of itself and of its commands."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RUMORMILL_")}
    done = subprocess.run(
        [PROGRAMS / command[0], *command[1:], "--help"], capture_output=True, text=True, timeout=20, env=environment
    )
    if done.returncode:
        sys.exit(f"{' '.join(command)} --help: {done.stderr}")
    commands = re.findall(r"^Commands[^\n]*:\n(.*?)(?=^\S)", done.stdout, re.S | re.M)
    names = re.findall(r"^  (\w+)  ", "".join(commands), re.M)
    return done.stdout + "".join(help_of(*command, name) for name in names if name != "help")


def defaults(text):
    """The default of each option: the text after `default:`, or an empty one."""
    parts = re.split(r"^ {2,6}(?:-\w, )?(--[a-z-]+)", text, flags=re.M)
    found = (re.search(r"\[default:\s(.*?)\]", part, re.S) for part in parts[2::2])
    return {name: " ".join(what[1].split()) if what else "" for name, what in zip(parts[1::2], found)}


def number(text, unit=""):
    return int(text.replace(",", "")) * UNITS.get(unit, 1)


def rows(page, head):
    for table in re.findall(TABLE.format(head), page, re.M):
        yield from ([cell.strip() for cell in row.split("|")[1:-1]] for row in table.splitlines())


def main():
    service = help_of("rumormill-net")
    node = defaults(help_of("rumormill"))
    both = {**node, **defaults(service)}
    everything = service + help_of("rumormill-net", "ctl") + help_of("rumormill-lab")
    options = set(re.findall(r"--[a-z][a-z-]+", everything)) | OTHERS
    wrong, compared = [], 0
    for path in PAGES:
        page = path.read_text()
        known = node if path == ROOT / "docs/node.md" else both
        said = []
        for names, values, *_ in rows(page, r"option \| default"):
            values = re.findall(r"`(.*?)`", values) or [""]
            # A default in words need not stand on the page.
            is_right = lambda name, value: known.get(name) == value or not value and " " in known.get(name, "")
            said += [(name, value, is_right(name, value)) for name, value in zip(re.findall(r"`(--[a-z-]+)", names), values)]
        # A number in a heading, such as a version, is no default.
        prose = " ".join(re.sub(r"^#+ .*", "|", page, flags=re.M).split())
        for text, unit, name in re.findall(r"(\d[\d,]*) ?(KiB|MiB|s)?\b[^\d|()]{0,40}\(`(--[a-z-]+)`", prose):
            numbers = map(number, re.findall(r"\d[\d,]*", known.get(name, "").split(",")[0]))
            said.append((name, f"{text} {unit}".strip(), number(text, unit) in numbers))
        for profile, interval, *_ in rows(page, r"profile \| T"):
            flushes = re.search(rf"- {profile.strip('`')}:.*?flushes\s([\d,]+)\sms\sapart", service, re.S)
            if flushes and "`" in profile and profile != "`adaptive`":
                said.append((f"--profile {profile}", interval, number(flushes[1]) == number(interval.split()[0])))
        compared += len(said)
        wrong += [f"{path.name}: {name} is {value!r}, and the program says {known.get(name)!r}" for name, value, right in said if not right]
        used = set(re.findall(r"`(--[a-z][a-z-]*[a-z])(?=[ =`\[])", re.sub(r"^```.*?^```", "", page, flags=re.S | re.M)))
        # The changelog has to name the options that are gone.
        if path != ROOT / "CHANGELOG.md":
            wrong += [f"{path.name}: no program has the option {name}" for name in sorted(used - options)]
    if wrong or not compared:
        sys.exit("\n".join(wrong) or "no defaults found")
    print(f"{compared} defaults on the pages are those of the programs")


main()
