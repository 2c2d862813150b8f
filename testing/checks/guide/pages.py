"""Translates the code blocks of a page into one shell script.

| block | what the script does |
|---|---|
| `sh` | runs it. `COMMAND  # prints TEXT` checks the output, and `# soon prints TEXT` retries until it matches |
| `text` or `json`, directly after `sh` | compares it with that block's whole output |
| `client`, in docs/node.md | nothing, because testing/checks/clients plays that conversation |
| any other language | needs `file`, `append` or `from` |

In expected output, `…` matches anything. A comment `<!-- check: A, B -->` before a block takes these directives:

| directive | meaning |
|---|---|
| `campaign` | the block is slow, or needs the network or more tools |
| `build` | the block needs another build of the repository, such as a release build |
| `run by PATH` | each command is a line of that script, which runs it instead |
| `file PATH`, `append PATH` | the block is written to that file |
| `from PATH` | the block's lines, except comments, are in that file in the same order |
"""

import re
import shlex
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CONVERSATIONS_PAGE = ROOT / "docs/node.md"
LEVELS = ["gate", "campaign", "build"]
FENCED = re.compile(r"((?:^ *<!--.*-->\n)*)^ *(```+|~~~+)(.*)\n((?s:.*?))^ *\2\n", re.M)
DIRECTIVE = re.compile(r"(campaign|build)|(run by|file|append|from) (\S+)")
EXPECTATION = re.compile(r"^((?:.*\\\n)*.*?\S) +# (soon )?prints (.+)$", re.M)


class PageError(Exception):
    """A block that nothing would check, or that differs from its source."""


@dataclass
class Block:
    line: int
    language: str
    text: str
    directives: list[str]
    output: str | None = None


def blocks(page: str) -> list[Block]:
    found: list[Block] = []
    previous_end = 0
    for match in FENCED.finditer(page):
        comments, _, language, text = match.groups()
        directives = [it for comment in re.findall(r"<!-- check: (.*?) -->", comments) for it in comment.split(", ")]
        block = Block(page.count("\n", 0, match.start(2)) + 1, language, textwrap.dedent(text), directives)
        follows_shell = bool(found) and found[-1].language == "sh" and not page[previous_end : match.start()].strip()
        if follows_shell and language in ("text", "json") and not directives:
            found[-1].output = block.text.rstrip("\n")
        else:
            found.append(block)
        previous_end = match.end()
    return found


def pattern(expected: str) -> str:
    """Returns a POSIX extended regular expression."""
    return re.sub(r"[][\\.^$*+?(){}|]", r"\\\g<0>", expected).replace("…", ".*")


def with_expectations(commands: str) -> str:
    def expect(match: re.Match[str]) -> str:
        command, soon, expected = match.groups()
        words = f"(^|[^[:alnum:]]){pattern(expected)}($|[^[:alnum:]])"
        return shlex.join(["expect", "soon" if soon else "now", expected, words, command])

    if re.search(r"^ *# (soon )?prints ", commands, re.M):
        raise PageError("`# prints` must be on the line of its command")
    return EXPECTATION.sub(expect, commands)


def source_lines(path: str) -> list[str]:
    if not (ROOT / path).is_file():
        raise PageError(f"there is no {path}")
    return [line.strip() for line in (ROOT / path).read_text().splitlines()]


def check_run_by(block: Block, path: str) -> None:
    lines = source_lines(path)
    for line in block.text.splitlines():
        command = line.partition(" #")[0].strip()
        if command not in lines:
            raise PageError(f"{path} does not run `{command}`")


def check_excerpt(block: Block, path: str) -> None:
    remaining = (re.sub(r"^//[/!] *", "", line) for line in source_lines(path))
    for line in map(str.strip, block.text.splitlines()):
        if line and not line.startswith("//") and line not in remaining:
            raise PageError(f"{path} does not have `{line}` at this position")


def translate(block: Block) -> tuple[str, str]:
    """Returns the block's level and its shell commands."""
    level, action, path = "gate", "", ""
    for directive in block.directives:
        match = DIRECTIVE.fullmatch(directive)
        if not match:
            raise PageError(f"unknown directive `{directive}`")
        level, action, path = match[1] or level, match[2] or action, match[3] or path
    if action == "run by":
        check_run_by(block, path)
    elif action == "from" and block.language != "sh":
        check_excerpt(block, path)
    elif action in ("file", "append"):
        return level, f"printf %s {shlex.quote(block.text)} {'>' if action == 'file' else '>>'} {shlex.quote(path)}\n"
    elif block.language == "sh" and block.output is None:
        return level, with_expectations(block.text)
    elif block.language == "sh" and block.output is not None:
        compare = shlex.join(["expect", "now", block.output, f"^{pattern(block.output)}$", 'cat "$TMPDIR/output"'])
        return level, f'{{\n{with_expectations(block.text)}}} > "$TMPDIR/output"\n{compare}\n'
    elif block.language not in ("text", "json"):
        raise PageError("nothing checks this block; testing/checks/guide/pages.py lists the directives")
    return level, ""


def script(page: Path, level: str) -> str:
    """Returns the commands of the blocks up to `level`. Blocks of all levels are validated."""
    commands = ""
    for block in blocks(page.read_text()):
        if block.language == "client" and page.resolve() == CONVERSATIONS_PAGE:
            continue
        try:
            needed, text = translate(block)
        except PageError as error:
            raise PageError(f"{page}:{block.line}: {error}") from None
        if text and LEVELS.index(needed) <= LEVELS.index(level):
            commands += f"BLOCK={block.line}\n{text}"
    return commands
