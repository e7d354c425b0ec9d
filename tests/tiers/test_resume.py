#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs tools/check --resume with the real cmake and ctest on a project of three tests."""

import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2]
PROJECT = """
cmake_minimum_required(VERSION 3.25)
project(small NONE)
enable_testing()
add_custom_target(tier-nightly)
add_custom_target(fuzzers)
add_custom_command(OUTPUT built COMMAND ${CMAKE_SOURCE_DIR}/step compile COMMAND touch built)
add_custom_target(program ALL DEPENDS built)
foreach(name a ab c)
  add_test(NAME ${name} COMMAND ${CMAKE_SOURCE_DIR}/step ${name})
  set_tests_properties(${name} PROPERTIES LABELS "tier-quick;tier-nightly" SKIP_RETURN_CODE 77)
endforeach()
"""
# Each step notes that it ran, and then runs the commands in the variable ON_name.
STEP = 'cd "$TOP"; echo $1 >>build/ran; eval "$(printenv ON_$1)"'
ALL = ["a", "ab", "c"]


class Resume(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in "tools", "tests/fuzz", "build":
            (self.top / folder).mkdir(parents=True)
        for name in "check", "check-record", "configure", "../CMakePresets.json", "../.gitignore":
            shutil.copy(SOURCE / "tools" / name, self.top / "tools" / name)
        (self.top / "CMakeLists.txt").write_text(PROJECT)
        (self.top / "source").write_text("first")

        for name in "check-system", "install-packages", "install-conda":
            self.script(f"tools/{name}", "")
        self.script("step", STEP)
        self.script("tools/coverage", "./step coverage")
        self.script("tests/fuzz/run", "./step fuzz")

    def script(self, name, text):
        (self.top / name).write_text(f"#!/bin/sh\n{text}\n")
        (self.top / name).chmod(0o755)

    def start(self, *options, **variables):
        (self.top / "build/ran").write_text("")
        variables.update(PATH=os.environ["PATH"], TOP=self.top, TMPDIR=self.top / "build")
        return subprocess.Popen(
            [self.top / "tools/check", *options],
            env=variables,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def check(self, *options, **variables):
        """Returns the tests that ran."""
        self.output = self.start(*options, **variables).communicate()[0]
        print(self.output)
        self.steps = sorted((self.top / "build/ran").read_text().split())
        return [step for step in self.steps if step != "compile"]

    def test_a_killed_run_keeps_its_passes(self):
        with self.start(ON_c="while [ -d build ] && [ ! -e build/end ]; do sleep 1; done") as run:
            passes = (line for line in run.stdout if " Passed " in line)
            next(passes), next(passes)
            os.killpg(run.pid, signal.SIGKILL)
        (self.top / "build/end").touch()

        self.assertEqual(self.check("--resume"), ["c"])
        self.assertIn("2 of the passes were recorded earlier", self.output)
        self.assertIn("quick tier is complete", self.output)
        self.assertTrue(self.output.endswith("\n3 passed, 0 failed, 0 skipped\n"))

        # Without --resume all tests run, and a failure cancels the earlier pass.
        self.assertEqual(self.check(ON_a="exit 1"), ALL)
        self.assertEqual(self.check("--resume"), ["a"])
        self.assertIn("passed after a failure: release:a\n", self.output)

    def test_only_passes_with_the_same_settings_count(self):
        self.check("--resume", QBD_FRESH_SEEDS="1")
        self.assertEqual(self.check("--resume", ON_a="exit 1", ON_c="exit 77"), ALL)
        self.assertIn("not complete: 2 without a pass", self.output)
        self.assertEqual(self.check("--resume", "-R", "a", QBD_JOBS="1"), ["a"])
        self.assertIn("not complete: 1 without a pass", self.output)

    def test_each_build_and_script_has_its_own_pass(self):
        self.check("--nightly", "--stage", "asan")
        self.assertIn("stage fuzz has not run", self.output)
        ran = self.check("--nightly", "--resume", ON_coverage="exit 1")
        self.assertEqual(ran, sorted(2 * ALL + ["coverage", "fuzz"]))
        self.assertEqual(self.check("--nightly", "--resume"), ["coverage"])
        self.assertIn("nightly tier is complete", self.output)

    def test_a_change_during_a_run_prevents_the_record(self):
        undone_change = "printf second >source; printf first >source"
        self.check("--resume", ON_compile=undone_change)
        self.assertIn("changed during this run", self.output)

        self.assertEqual(self.check("--resume", "-R", "c", ON_c=undone_change), ["c"])
        self.assertIn("compile", self.steps)
        self.assertEqual(self.check("--resume"), ALL)
        self.assertNotIn("compile", self.steps)

    def test_the_record_belongs_to_the_contents(self):
        self.check()
        (self.top / "source").write_text("second")
        self.assertEqual(self.check("--resume"), ALL)

        (self.top / "source").write_text("first")
        (self.top / "ignored.swp").touch()
        if shutil.which("git"):
            subprocess.run(["git", "init", "-q", self.top], check=True)
        self.assertEqual(self.check("--resume"), [])

        (self.top / "untracked").touch()
        self.assertEqual(self.check("--resume"), ALL)


unittest.main(buffer=True)
