# SPDX-License-Identifier: Apache-2.0
# Runs the full tier of the tests for every change.
name: check

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A newer commit of a pull request cancels the run of the older one.
concurrency:
  group: check-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  full:
    runs-on: ubuntu-24.04
    # This is three times the duration in docs/internals/testing.md, to allow for a slow machine.
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          # The tests of upgrades build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false

      # Without micromamba, the tests of S3, Kubernetes and Nomad are skipped.
      - name: Install micromamba
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/micromamba" \
            --override-channels --channel conda-forge micromamba
          sudo install "$RUNNER_TEMP/micromamba/bin/micromamba" /usr/local/bin

      - name: Run the tests
        run: .ci/in-debian .ci/run
