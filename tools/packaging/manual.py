#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Writes the manual page of each program and of each command of qbd.

    manual.py PROGRAM_DIR TEXT_DIR OUTPUT_DIR [EMULATOR...]

The synopsis, the verbs and the options come from --help, so they cannot go stale. The file
TEXT_DIR/PAGE.scd adds the hand-written sections, in the format of scdoc(5). A section that both
have begins with the text of --help. A cross build runs the programs with the command EMULATOR.
"""
import dataclasses
import os
import re
import subprocess
import sys

EMULATOR = sys.argv[4:]
DAEMONS = {
    "qbd-csi": "Provide volumes to Kubernetes and Nomad",
    "qbd-manager": "Place and heal volumes, and serve the API",
    "qbd-nbdserver": "Serve volumes to NBD clients",
    "qbd-replica": "Store volumes on one disk",
}
# qbd --help does not list these commands, because programs run them.
SERVICES = {"devices": "Keep the block devices of this host connected"}
FIRST_SECTIONS = ["NAME", "SYNOPSIS", "DESCRIPTION", "COMMANDS", "OPTIONS"]
LAST_SECTIONS = ["EXIT STATUS", "ENVIRONMENT", "FILES", "EXAMPLES", "SEE ALSO"]
EXIT_STATUS = "0 on success, 1 on a failure, and 2 if the command line is wrong."

USAGE = re.compile(r"(?:Usage:|  or:) +(.*?) *$")
OPTION = re.compile(r" +((?:-., )?--[\w-]+(?:\[?=\S+)?) +(.*)")
LIST_ITEM = re.compile(r"  ([a-z][\w-]*) ")


@dataclasses.dataclass
class Help:
    """The parts of one --help text."""

    words: list  # such as ["qbd", "volume", "create"]
    usages: list  # what may follow the words, such as "[OPTION...] NAME SIZE"
    text: str  # the lines that are neither usages nor options
    options: list  # pairs such as ("-d, --dir=DIR", "Use the local cluster in DIR")
    children: dict  # the Help of each command or verb, by its name


def run(directory, words):
    environment = {"ARGP_HELP_FMT": "rmargin=9999,no-dup-args-note", "LC_ALL": "C"}
    command = [*EMULATOR, os.path.join(directory, words[0]), *words[1:]]
    return subprocess.check_output(command, env=os.environ | environment, text=True)


def read_help(directory, words):
    page = Help(words, [], "", [], {})
    for line in run(directory, [*words, "--help"]).splitlines():
        if usage := USAGE.match(line):
            page.usages.append(" ".join(usage[1].split()[len(words) :]))
        elif not (option := OPTION.match(line)):
            page.text += line + "\n"
        elif not option[1].endswith(("--help", "--usage")):
            page.options.append(option.groups())

    if page.usages[0].startswith(("COMMAND", "VERB")):
        for item in filter(None, map(LIST_ITEM.match, page.text.splitlines())):
            page.children[item[1]] = read_help(directory, [*words, item[1]])
    return page


def escape(text):
    return re.sub(r"([\\*_])", r"\\\1", text)


def syntax(text):
    """Makes the literal words of a usage bold, and underlines its placeholders."""

    def mark(word):
        is_placeholder = word[0].isupper() and not word[0].startswith("-")
        return f"_{word[0]}_" if is_placeholder else f"*{word[0]}*"

    return re.sub(r"[\w/-]+", mark, text)


def sentences(text):
    """Makes the commands and options in a text bold, and escapes what scdoc takes for markup."""
    text = escape(text.strip())
    text = re.sub(r"`([^`]*)`", r"*\1*", text)
    text = re.sub(r"(?<![\w*-])--[a-z][a-z-]*", r"*\g<0>*", text)
    return re.sub(r"^[-.#|\[:]", r"\\\g<0>", text)


def paragraphs(text):
    """Each line of a help text is a paragraph. An indented line is a term with its meaning."""
    out = []
    for line in filter(str.strip, text.splitlines()):
        if term := re.match(r" +(\S+)  +(.*)", line):
            out.append(f"*{escape(term[1])}*\n\t{sentences(term[2])}.")
        else:
            out.append(sentences(line))
    return "\n\n".join(out)


def option_list(options):
    return "\n\n".join(f"{syntax(name)}\n\t{sentences(text)}." for name, text in options)


def synopsis(page):
    if page.children and page.words != ["qbd"]:
        return "++\n".join(map(synopsis, page.children.values()))
    return "++\n".join(f"*{' '.join(page.words)}* {syntax(usage)}" for usage in page.usages)


def verb_sections(page):
    """An option that most verbs take is listed only once."""
    verbs = page.children.values()
    shared, parts = {}, []

    # An option is shared if more than two thirds of the verbs take it.
    for option in dict.fromkeys(option for verb in verbs for option in verb.options):
        without = [f"`{verb.words[-1]}`" for verb in verbs if option not in verb.options]
        if 3 * len(without) < len(verbs):
            note = f". Not for {', '.join(without)}" if without else ""
            shared[option] = (option[0], option[1] + note)

    for verb in verbs:
        title = " ".join([*verb.words, *verb.usages[0].replace("[OPTION...]", "").split()])
        own = [option for option in verb.options if option not in shared]
        parts += [f"## {title}", paragraphs(verb.text), option_list(own)]
    return {
        "COMMANDS": "\n\n".join(filter(None, parts)),
        "OPTIONS": shared and "The verbs share these options.\n\n" + option_list(shared.values()),
    }


def summaries(qbd):
    return dict(re.findall(r"^  (\S+) +(.*)", qbd.text, re.MULTILINE))


def generated_sections(page, summary):
    sections = {
        "NAME": f"{'-'.join(page.words)} - {summary[0].lower()}{escape(summary[1:])}",
        "SYNOPSIS": synopsis(page),
    }
    if page.words == ["qbd"]:
        items = (f"*qbd-{name}*(8)\n\t{sentences(s)}." for name, s in summaries(page).items())
        return sections | {"COMMANDS": "\n\n".join(items)}
    if page.children:
        return sections | verb_sections(page)
    return sections | {"DESCRIPTION": paragraphs(page.text), "OPTIONS": option_list(page.options)}


def written_sections(path):
    if not os.path.exists(path):
        return {}
    with open(path) as f:
        parts = re.split(r"^# ([A-Z -]+)\n", f.read(), flags=re.MULTILINE)
    return {title: text.strip("\n") for title, text in zip(parts[1::2], parts[2::2])}


def source(page, summary, text_directory, version):
    name = "-".join(page.words)
    generated = generated_sections(page, summary)
    written = {"EXIT STATUS": EXIT_STATUS, "SEE ALSO": "*qbd*(8)"}
    written |= written_sections(os.path.join(text_directory, name + ".scd"))
    others = [title for title in written if title not in FIRST_SECTIONS + LAST_SECTIONS]

    out = [f'{name.upper()}(8) "{version}" "qbd manual"']
    for title in FIRST_SECTIONS + others + LAST_SECTIONS:
        if texts := [text for text in (generated.get(title), written.get(title)) if text]:
            out += [f"# {title}", *texts]
    return "\n\n".join(out) + "\n"


def read_pages(directory):
    """Returns the Help and the one-line summary of each page."""
    qbd = read_help(directory, ["qbd"])
    pages = [(qbd, "Manage a cluster of replicated block storage")]
    pages += [(qbd.children[name], summary) for name, summary in summaries(qbd).items()]
    for name, summary in SERVICES.items():
        qbd.children[name] = read_help(directory, ["qbd", name])
        pages.append((qbd.children[name], summary))
    return pages + [(read_help(directory, [name]), summary) for name, summary in DAEMONS.items()]


def main(program_directory, text_directory, output_directory):
    version = run(program_directory, ["qbd", "--version"]).split(",")[0]
    os.makedirs(output_directory, exist_ok=True)
    for page, summary in read_pages(program_directory):
        name = "-".join(page.words)
        text = source(page, summary, text_directory, version)
        scdoc = subprocess.run(["scdoc"], input=text, capture_output=True, text=True)
        if scdoc.returncode:
            number = re.search(r"at (\d+):", scdoc.stderr)
            line = text.split("\n")[int(number[1]) - 1] if number else ""
            sys.exit(f"scdoc refuses the page {name}: {scdoc.stderr}{line}")

        with open(os.path.join(output_directory, name + ".8"), "w") as f:
            # Without this register, groff hyphenates names and options.
            f.write(scdoc.stdout.replace("\n.SH", "\n.nr HY 0\n.nh\n.SH", 1))


if __name__ == "__main__":
    main(*sys.argv[1:4])
