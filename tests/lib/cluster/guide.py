# SPDX-License-Identifier: Apache-2.0
"""Reads code from the guide, so that a test fails if the guide is wrong."""
import os
import re
import textwrap

from qbdtest import require


def guide(page, heading, language="sh"):
    """Returns the code blocks of one section. The page "../../README" is the README."""
    with open(os.path.join(os.path.dirname(__file__), f"../../../docs/guide/{page}.md")) as f:
        section = re.search(rf"^## {re.escape(heading)}\n(.*?)(?=^## |\Z)", f.read(), re.M | re.S)
    blocks = section and re.findall(rf"^ *```{language}\n(.*?)^ *```", section[1], re.M | re.S)
    require(blocks, f"{page}.md has no section '{heading}' with {language} code")
    return [textwrap.dedent(block) for block in blocks]


def session(page, heading):
    """Returns each command of a section's `console` blocks, with the output that the page shows."""
    text = "".join(guide(page, heading, "console"))
    return re.findall(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", text, re.M)


def session_commands(page, heading):
    return [command for command, _ in session(page, heading)]
