# SPDX-License-Identifier: Apache-2.0
"""Reads the *.mutants files and applies their edits to C source text. README.md has the format."""
import dataclasses
import functools
import pathlib
import re

HERE = pathlib.Path(__file__).resolve().parent
SOURCE = HERE.parent.parent
KEYS = ("bug", "rule", "simulator", "managed", "unit tests", "case")

STRING = r'"(?:\\.|[^"\\])*"'
TOKEN = re.compile(
    rf"""(?P<ignored> /\*.*?\*/ | //[^\n]* | ^[ \t]*\#(?:\\\n|[^\n])* )
       | (?P<string> {STRING} (?:\s*{STRING})* )
       | '(?:\\.|[^'\\])*' | \w+ | -> | \+\+ | -- | && | \|\| | <<=? | >>=? | [-+*/%&|^!=<>]= | \S
    """,
    re.S | re.M | re.X,
)


class Stale(Exception):
    """An edit does not match exactly one place in the source tree."""


@dataclasses.dataclass
class Edit:
    scope: str  # the name of a function, or of a variable with an initializer
    line: int  # in the *.mutants file
    old: str = ""
    new: str = ""


@dataclasses.dataclass
class Mutant:
    name: str
    file: pathlib.Path
    fields: dict = dataclasses.field(default_factory=dict)
    edits: list = dataclasses.field(default_factory=list)


def read_file(path):
    mutants, key = [], None
    for number, line in enumerate(path.read_text().splitlines(), 1):
        if not line or line.startswith("#"):
            continue
        if header := re.fullmatch(r"\[(.+)\]", line):
            mutants.append(Mutant(header[1], path))
            continue
        m = mutants[-1]
        if scope := re.fullmatch(r"in (\w+):", line):
            m.edits.append(Edit(scope[1], number))
        elif line[0] == "-":
            m.edits[-1].old += line[1:] + "\n"
        elif line[0] == "+":
            m.edits[-1].new += line[1:] + "\n"
        elif line[0] == " ":
            m.fields[key] += " " + line.strip()
        else:
            key, _, value = line.partition(":")
            if key not in KEYS:
                raise SystemExit(f"{path}:{number}: unknown key '{key}'")
            m.fields[key] = value.strip()
    return mutants


def read_all():
    mutants = [m for path in sorted(HERE.glob("*.mutants")) for m in read_file(path)]
    names = [m.name for m in mutants]
    for m in mutants:
        if names.count(m.name) > 1:
            raise SystemExit(f"{m.file}: the name {m.name} is used twice")
        has_detector = "simulator" in m.fields or "unit tests" in m.fields
        if not (m.edits and has_detector and "bug" in m.fields and "rule" in m.fields):
            raise SystemExit(f"{m.file}: {m.name} needs a bug, a rule, a detector and an edit")
    return mutants


def tokenize(text):
    """Returns the tokens and their (start, end) offsets. All string literals compare equal."""
    found = [t for t in TOKEN.finditer(text) if t.lastgroup != "ignored"]
    return ['""' if t.lastgroup else t[0] for t in found], [t.span() for t in found]


def declared_name(tokens):
    """Returns the name that the tokens in front of a top-level '{' define, or None."""
    for name, following in zip(tokens, tokens[1:]):
        if following in ("(", "[", "=") and re.fullmatch(r"(?!__)\w+", name):
            return name
    return None


@functools.cache
def parse(path):
    """Returns a file's tokens, their offsets, and the token range of each definition by name."""
    tokens, offsets = tokenize(path.read_text())
    scopes, depth, declaration, body = {}, 0, 0, 0
    for i, token in enumerate(tokens):
        if token == "{":
            body = body if depth else i
            depth += 1
        elif token == "}":
            depth -= 1
            if depth == 0:
                scopes[declared_name(tokens[declaration:body])] = (body, i + 1)
        if depth == 0 and token in ("}", ";"):
            declaration = i + 1
    return tokens, offsets, scopes


@functools.cache
def files_by_name():
    """Maps each word of an unindented line to its C files, so that few files need parsing."""
    index = {}
    for folder in SOURCE.iterdir():
        if folder.name.startswith((".", "build")) or not folder.is_dir():
            continue
        for path in folder.rglob("*.c"):
            unindented = " ".join(re.findall(r"^\w.*", path.read_text(), re.M))
            for word in set(re.findall(r"\w+", unindented)):
                index.setdefault(word, []).append(path)
    return index


def find(scope, wanted):
    """Returns each (file, token index) at which a definition named `scope` has these tokens."""
    files = [path for path in files_by_name().get(scope, []) if scope in parse(path)[2]]
    if not files:
        raise Stale(f"no C file defines {scope}")
    places = []
    for path in files:
        tokens, _, scopes = parse(path)
        places += [
            (path, i) for i in range(*scopes[scope]) if tokens[i : i + len(wanted)] == wanted
        ]
    return places


def common_prefix(a, b):
    return next((i for i, (x, y) in enumerate(zip(a, b)) if x != y), min(len(a), len(b)))


def locate(edit):
    """Returns (file, start offset, end offset, replacement) for an edit."""
    old, _ = tokenize(edit.old)
    new, new_offsets = tokenize(edit.new)
    places = find(edit.scope, old)
    if len(places) != 1:
        raise Stale(f"{edit.scope} has {len(places)} matches of: {' '.join(edit.old.split())}")
    path, at = places[0]
    offsets = parse(path)[1]
    # Unchanged tokens at both ends keep their source text, which matters for string literals.
    head = common_prefix(old, new)
    tail = common_prefix(old[head:][::-1], new[head:][::-1])
    changed = new_offsets[head : len(new) - tail]
    text = edit.new[changed[0][0] : changed[-1][1]] if changed else ""
    return path, offsets[at + head - 1][1], offsets[at + len(old) - tail][0], f" {text} "


def apply(m):
    """Returns the mutated text of each file that the mutant changes. Raises Stale."""
    changes = []
    for edit in m.edits:
        try:
            changes.append(locate(edit))
        except Stale as e:
            raise Stale(f"{m.file.relative_to(SOURCE)}:{edit.line}: {m.name}: {e}") from None
    texts = {}
    for path, start, end, replacement in sorted(changes, reverse=True):
        text = texts.get(path) or path.read_text()
        texts[path] = text[:start] + replacement + text[end:]
    return texts
