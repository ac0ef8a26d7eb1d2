"""The changelog stays short enough to read before an upgrade. Only the newest release lists its steps."""

import re
from pathlib import Path

CHANGELOG = (Path(__file__).resolve().parents[2] / "CHANGELOG.md").read_text()
# The first release has no steps.
NEWEST, *OLDER, _ = re.split(r"^## ", CHANGELOG, flags=re.MULTILINE)[1:]
STEPS = re.findall(r"^- .*", NEWEST.partition("### Before you upgrade")[2], re.MULTILINE)

WORDS_MAX = 3_000
STEPS_MAX = 25


def test_the_changelog_is_no_longer_than_its_bound() -> None:
    assert len(CHANGELOG.split()) <= WORDS_MAX


def test_the_newest_release_has_few_steps() -> None:
    assert 1 <= len(STEPS) <= STEPS_MAX


def test_each_step_begins_with_whom_it_concerns() -> None:
    assert [step for step in STEPS if not re.match(r"- \*\*.+?:\*\* \S", step)] == []


def test_an_older_release_is_one_paragraph_that_names_the_commit_with_its_steps() -> None:
    paragraph = re.compile(r".+\n\n.+ commit `[0-9a-f]{7,40}`\.\s*")
    assert [release for release in OLDER if not paragraph.fullmatch(release)] == []
