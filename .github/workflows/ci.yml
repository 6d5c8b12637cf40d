name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # Some tests build or read earlier commits.
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - run: .ci/run

  macos-lints:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: scripts/check --macos

  clients:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - name: Rust
        run: cargo test --locked -p epoch-core -p epoch-client -p epoch-guard
      - name: Python, and the programs
        run: bash tests/scripts/wheels.sh
      - name: TypeScript
        run: |
          programs=$PWD/target/$(rustc --print host-tuple)/dist
          export EPOCHD_BIN=$programs/epochd EPOCHCTL_BIN=$programs/epochctl
          npm --prefix tests/tools ci
          export EPOCHD_TEST_NODE_MODULES=$PWD/tests/tools/node_modules
          node crates/epoch-typescript/scripts/test.js test/core
