#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs promtool on the alert rules and on their unit tests."""
import os
import shutil
import subprocess
import sys

if not shutil.which("promtool"):
    print("SKIP: promtool is not installed; it is in the package prometheus")
    sys.exit(77)
os.chdir(os.path.dirname(os.path.abspath(__file__)))
RULES = "../../tools/packaging/helm/qbd-csi/files/alerts.yml"
subprocess.run(["promtool", "check", "rules", "--lint-fatal", RULES], check=True)
subprocess.run(["promtool", "test", "rules", "alerts_test.yml", "alerts_days_test.yml"], check=True)
