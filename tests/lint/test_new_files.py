#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Each check of new files rejects a faulty new file, and spares an exempt one."""
import json
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2]
SKIPPED = 77

BAD_C = "static inline double half(int n) { return 1.0 * (n / 2); }\n"
BAD_JS = "export function twice(n) { return n * missing; }\n"
GOOD_JS = """import { twice } from "./old.js";
export class Counter {
    step = 1;
    #count = 0;
    /** @param {number} n */
    #add(n) { this.#count += twice(n); }
    #title() { return document.body?.title ?? ""; }
    next() { this.#add(this.step); return this.#title(); }
}
"""
NODE = "#!/usr/bin/env node\n"
BAD_PERL = "print $missing;\n"
GOOD_PERL = "#!/usr/bin/perl\nuse strict;\nuse warnings;\nprint 1;\n"
BAD_PYTHON = "def twice(n):\n    return 2 * n\n"
GOOD_PYTHON = "import old\ndef show(n: int) -> None:\n    print(old.twice(n))\n"


class NewFiles(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(SOURCE / "tests/lint", self.top / "tests/lint")
        shutil.copy(SOURCE / ".clang-tidy", self.top)

    def write(self, files):
        for path, text in files.items():
            (self.top / path).parent.mkdir(exist_ok=True)
            (self.top / path).write_text(text)

    def exempt(self, line):
        self.write({"tests/lint/old_files.txt": f"{line} deleted\n"})

    def check(self, name, *arguments, rejects=()):
        argv = [self.top / f"tests/lint/check_{name}", self.top, *arguments]
        result = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if result.returncode == SKIPPED:
            self.skipTest(result.stdout)
        self.assertEqual(result.returncode != 0, bool(rejects), result.stdout)
        for path in rejects:
            self.assertIn(path, result.stdout)

    def spares_and_rejects(self, name, good, bad, *arguments):
        self.write(good)
        self.check(name, *arguments)
        self.write(bad)
        self.check(name, *arguments, rejects=bad)

    def test_tidy(self):
        self.exempt("tests/ old.c old.h")
        command = {"directory": str(self.top), "file": "tests/old.c", "command": "cc tests/old.c"}
        self.write({"compile_commands.json": json.dumps([command])})
        good = {"tests/old.c": BAD_C, "tests/old.h": BAD_C, "tests/new.c": '#include "old.h"\n'}
        self.spares_and_rejects("tidy", good, {"tests/a.c": BAD_C, "tests/b.h": BAD_C}, self.top)

        # The list exempts no product code from this check.
        self.exempt("tests/ old.c old.h a.c b.h\nbase/ old.c")
        self.write({"base/old.c": BAD_C})
        self.check("tidy", self.top, rejects=["base/old.c"])

    def test_javascript(self):
        self.exempt("web/ old.js")
        good = {"web/old.js": BAD_JS, "web/new.js": GOOD_JS}
        bad = {"web/bad.js": BAD_JS, "tests/bad.mjs": BAD_JS, ".ci/script": NODE + BAD_JS}
        self.spares_and_rejects("javascript", good, bad)

    def test_javascript_types(self):
        self.exempt("web/ old.js")
        untyped = "export function same(n) { return n; }\n"
        good = {"web/old.js": BAD_JS, "web/new.js": GOOD_JS, "tests/new.js": untyped}
        bad = {"web/bad.js": untyped, "web/script": NODE + untyped}
        self.spares_and_rejects("javascript_types", good, bad)

    def test_perl(self):
        self.exempt("tools/ Old.pm")
        good = {"tools/Old.pm": BAD_PERL, "tools/new.pl": GOOD_PERL}
        bad = {"tests/Bad.pm": BAD_PERL, "tools/script": "#!/usr/bin/perl\n" + BAD_PERL}
        self.spares_and_rejects("perl", good, bad)

    def test_python_types(self):
        self.exempt("tools/ old.py")
        good = {"tools/old.py": BAD_PYTHON, "tools/new.py": GOOD_PYTHON, "tests/new.py": BAD_PYTHON}
        bad = {"web/new.py": BAD_PYTHON, "tools/script": "#!/usr/bin/python3\n" + BAD_PYTHON}
        self.spares_and_rejects("python_types", good, bad)

    def git(self, *arguments):
        author = "-c", "user.name=test", "-c", "user.email=test@example.org"
        subprocess.run(["git", *author, *arguments], cwd=self.top, check=True)

    def test_the_list_takes_a_moved_file_but_no_new_one(self):
        if not shutil.which("git"):
            self.skipTest("git is not installed")
        self.write({"web/old.js": BAD_JS})
        self.git("init", "-q")
        self.git("add", ".")
        self.git("commit", "-qm", "old")
        self.git("branch", "old")

        self.exempt("web/ moved.js")
        self.git("mv", "web/old.js", "web/moved.js")
        self.check("old_files", "old")
        self.git("commit", "-qm", "move")
        self.write({"web/moved.js": GOOD_JS})
        self.git("commit", "-qam", "rewrite")
        self.check("old_files", "old")

        self.exempt("web/ moved.js copy.js")
        self.write({"web/copy.js": GOOD_JS})
        self.check("old_files", "old", rejects=["web/copy.js"])

        self.exempt("web/ old.js")
        self.write({"web/old.js": NODE})
        self.git("add", ".")
        self.check("old_files", "old", rejects=["web/old.js"])


result = unittest.main(exit=False).result
for test, reason in result.skipped:
    print(f"SKIP: {test}: {reason}")
sys.exit(1 if not result.wasSuccessful() else SKIPPED if result.skipped else 0)
