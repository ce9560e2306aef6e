# Provides the machines. All checks for Linux are in .ci/run and .ci/full, so that they are the same everywhere.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 35
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the tests of upgrades take each release from the history
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: |
            pypy3.11-v7.3.19
            3.11
            3.15
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run

  # At night, for a release, and on demand.
  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: |
            pypy3.11-v8.0.1
            pypy3.11-v7.3.19
            3.11
            3.15
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-go@v7
        with:
          go-version-file: tests/interop/toolchains/go/go.mod
          cache: false
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - run: rustup update stable
      - run: .ci/full

  # The two commands of the README, as a newcomer types them.
  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: ./scripts/demo --no-keep
      - run: ./scripts/test
      - run: ./scripts/test -s tests -- --repeated-by=systems

  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    defaults:
      run:
        shell: cmd
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: .\scripts\demo.cmd --no-keep
      - run: .\scripts\test.cmd
      - run: .\scripts\test.cmd -s tests -- --repeated-by=systems
