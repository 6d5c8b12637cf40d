# What takes too long for each change, or can fail without one.
name: Scheduled

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        part: [simulation, soak, load, jobs, cluster, drills, resources, clients, release, state, upgrade, oldest, newest, libraries, packages, chart]
    runs-on: ubuntu-24.04
    # Some tools come from Debian, and the packages' tests boot containers of their own.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --volume /var/tmp
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # Some tests build the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - run: scripts/test long-${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: failed-tests-${{ matrix.part }}
          path: target/failed-tests

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: scripts/fuzz 180
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: panics
          path: target/fuzz/panics

  newest-dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: cargo update
      - run: scripts/tools --update
      - run: git diff
      - run: .ci/run

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: scripts/check --advisories
