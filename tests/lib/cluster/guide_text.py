# SPDX-License-Identifier: Apache-2.0
"""Finds the sections of the guide and their code. It needs no build, so a lint test uses it too."""
import re
import textwrap
from pathlib import Path

DOCS = Path(__file__).resolve().parents[3] / "docs"
CODE = re.compile(r"^ *```(\w*)\n(.*?)^ *```|^- \[\S+\]\(\.\./(examples/\S+)\)$", re.M | re.S)
SCRIPT_HEADER = re.compile(r"\A(?:#.*\n)+\n")


def read_sections(page):
    """Maps each heading to its text, which includes its subsections."""
    text = (DOCS / f"guide/{page}.md").read_text()
    sections = {}
    for heading in re.finditer(r"^(##+) (.*)\n", text, re.M):
        next_heading = rf"(?m)^#{{2,{len(heading[1])}}} "
        sections[heading[2]] = re.split(next_heading, text[heading.end() :])[0]
    return sections


def code_of(section):
    """Yields (language, code). A list item that is a link to an example file counts as a block."""
    for language, block, example in CODE.findall(section):
        if example:
            path = DOCS / example
            yield path.suffix[1:], SCRIPT_HEADER.sub("", path.read_text())
        else:
            yield language, textwrap.dedent(block)
