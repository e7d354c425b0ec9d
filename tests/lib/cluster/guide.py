# SPDX-License-Identifier: Apache-2.0
"""Reads code from the guide, so that a test fails if the guide is wrong."""
import re

from guide_text import code_of, read_sections
from qbdtest import require


def guide(page, heading, language="sh"):
    """Returns the code blocks of one section. The page "../../README" is the README."""
    code = code_of(read_sections(page).get(heading, ""))
    blocks = [text for kind, text in code if kind == language]
    require(blocks, f"{page}.md has no section '{heading}' with {language} code")
    return blocks


def session(page, heading):
    """Returns each command of a section's `console` blocks, with the output that the page shows."""
    text = "".join(guide(page, heading, "console"))
    return re.findall(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", text, re.M)


def session_commands(page, heading):
    return [command for command, _ in session(page, heading)]
