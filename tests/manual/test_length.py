"""The manual stays short. A new fact usually replaces an old one, or belongs into a module's comment."""

import re
from pathlib import Path

import pytest

DOCS = Path(__file__).resolve().parents[2] / "docs"
GENERATED = {f"reference/{name}.md" for name in ("commands", "errors", "grpc", "metrics", "presets", "settings")}

# The most words for each section of the contents, as `wc -w` counts them. The sum stays within the 62,473 words of 0.11.0.
WORDS_MAX = {
    "The Tollgate manual": 1_750,
    "Permits in your code": 8_710,
    "Run the cluster": 12_800,
    "Reference of the cluster": 13_650,
    "The proxy": 13_745,
    "Deferred calls and imports": 4_995,
    "For contributors": 6_820,
}


def pages_by_section():
    """A page belongs to the section of its first link. Pages in a page's directory belong with that page."""
    sections, seen = {}, set(GENERATED)
    for heading, text in re.findall(r"^#+ (.*)\n((?:(?!#).*\n)*)", (DOCS / "README.md").read_text(), re.MULTILINE):
        linked = [page for page in dict.fromkeys(re.findall(r"\]\(([\w/-]+\.md)", text)) if page not in seen]
        seen.update(linked)
        sections[heading] = [file for page in linked for file in (DOCS / page, *(DOCS / page).with_suffix("").glob("*.md"))]
    sections["The Tollgate manual"].append(DOCS / "README.md")
    return sections


def test_each_written_page_counts_for_one_section():
    counted = [page for pages in pages_by_section().values() for page in pages]
    assert sorted(counted) == sorted(set(DOCS.rglob("*.md")) - {DOCS / page for page in GENERATED})
    assert list(pages_by_section()) == list(WORDS_MAX)


@pytest.mark.parametrize("section", WORDS_MAX)
def test_a_section_is_no_longer_than_its_bound(section):
    assert sum(len(page.read_text().split()) for page in pages_by_section()[section]) <= WORDS_MAX[section]
