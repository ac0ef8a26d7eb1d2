"""Wraps the comments of Rust files at the code's width, which stable rustfmt cannot do.

Usage: python3 tools/comments/wrap.py [--check]. With --check, it changes nothing, and fails if a comment is too wide.
Only paragraphs with a wide line change. Tables, headings, code blocks and comments after code stay as they are.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
WIDTH = int(re.findall(r"^max_width = (\d+)", (ROOT / "rustfmt.toml").read_text(), re.MULTILINE)[0])
# Generated code, and the programs of released versions, stay as they are.
FILES = ["*.rs", ":!proto/src/generated", ":!tests/released/[0-9]*"]

COMMENT = re.compile(r"\s*//[/!]?(?= |$)")
LIST_ITEM = re.compile(r" +([-*+]|\d+[.)]) +")
# An empty line, a heading, a row of a table, a link's definition, or a diagram.
VERBATIM = re.compile(r"\s*($|#+ |\||\[[^]]+\]: |[┌│└├])")
# A word, or inline code with the punctuation around it.
WORD = re.compile(r"(?:`[^`]{1,60}`|\S)+")
# At the start of a line, Markdown would read these words as markup.
MARKUP = re.compile(r"([-*+|]|#+|\d+[.)]|>.*)$")


@dataclass
class Paragraph:
    """Lines of a comment, without their slashes."""

    lines: list[str]
    is_prose: bool

    @property
    def first_indent(self) -> str:
        """The indentation of the first line, with the marker of a list item."""
        item = LIST_ITEM.match(self.lines[0])
        return item.group() if item else " " * indentation(self.lines[0])

    def continues_with(self, line: str) -> bool:
        is_list_item = LIST_ITEM.match(line) is not None
        return self.is_prose and not is_list_item and indentation(line) == len(self.first_indent)

    def wrapped(self, width: int) -> list[str]:
        if not self.is_prose or all(len(line) <= width for line in self.lines):
            return self.lines
        indent = self.first_indent
        first, *rest = words(" ".join(line[len(indent) :] for line in self.lines))
        lines = [indent + first]
        for word in rest:
            if len(lines[-1]) + 1 + len(word) <= width:
                lines[-1] += " " + word
            else:
                lines.append(" " * len(indent) + word)
        return lines


def indentation(line: str) -> int:
    return len(line) - len(line.lstrip())


def words(text: str) -> list[str]:
    """The parts between which a line may break."""
    parts: list[str] = []
    for word in WORD.findall(text):
        if parts and MARKUP.match(word):
            parts[-1] += " " + word
        else:
            parts.append(word)
    return parts


def paragraphs(lines: list[str]) -> list[Paragraph]:
    found: list[Paragraph] = []
    is_in_code = False
    for line in lines:
        is_fence = line.lstrip().startswith("```")
        is_prose = not (is_in_code or is_fence or VERBATIM.match(line))
        is_in_code ^= is_fence
        if is_prose and found and found[-1].continues_with(line):
            found[-1].lines.append(line)
        else:
            found.append(Paragraph([line], is_prose))
    return found


def comment_prefix(line: str) -> str:
    """The indentation and the slashes of a line that is a comment. Empty for other lines."""
    match = COMMENT.match(line)
    return match.group() if match else ""


def wrapped(source: str) -> Iterator[str]:
    for prefix, lines in groupby(source.split("\n"), comment_prefix):
        if not prefix:
            yield from lines
            continue
        for paragraph in paragraphs([line[len(prefix) :] for line in lines]):
            yield from (prefix + line for line in paragraph.wrapped(WIDTH - len(prefix)))


def main(only_checks: bool) -> int:
    listed = subprocess.run(["git", "ls-files", *FILES], cwd=ROOT, check=True, capture_output=True, text=True)
    status = 0
    for name in listed.stdout.splitlines():
        source = (ROOT / name).read_text()
        result = "\n".join(wrapped(source))
        if result == source:
            continue
        if only_checks:
            print(f"{name}: a comment is wider than {WIDTH} columns; run: just fix")
            status = 1
        else:
            (ROOT / name).write_text(result)
    return status


if __name__ == "__main__":
    sys.exit(main(only_checks=sys.argv[1:] == ["--check"]))
