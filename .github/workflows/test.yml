# NOT YET RUN on GitHub. `./justw release-check` checks it with actionlint, and runs each job's recipes in a clean root.
#
# Runs the tests and the static checks. The release workflow calls it for a tag. `./justw ci` runs more, such as the
# instruction counts, which depend on the machine.
name: Test

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

# A pull request's new commit cancels the run of the previous one.
concurrency:
  group: test-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  test:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - job: tests
            name: Tests
            recipes: test test-all
          - job: extended
            name: Privileged tests, mixed versions and simulations
            recipes: test-extended
          - job: hooks
            name: Driver hooks, the proxy and the differential test
            recipes: test-hooks test-proxy differential
          - job: linters
            name: Linters, deployment tool and dashboards
            recipes: fmt-check lint doc infra-check dashboards-check
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The system that gcache is tested on.
      image: rust:1.100-bookworm
      # Tests create namespaces and mounts, and leave daemons for an init process to reap.
      options: --privileged --init
    env:
      # Nothing is built twice, and a runner's disk is small.
      CARGO_INCREMENTAL: "0"
      CCACHE_DIR: /var/cache/ccache
      RECIPES: ${{ matrix.recipes }}
    steps:
      - uses: actions/checkout@v6
        with:
          # The compatibility checks read earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install micromamba, which fetches the runtimes of the hook tests
        if: matrix.job == 'hooks'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Keep the compiled RocksDB
        uses: actions/cache@v5
        with:
          path: /var/cache/ccache
          key: ccache-${{ matrix.job }}-${{ hashFiles('Cargo.lock', '.cargo/c++') }}
          restore-keys: ccache-
      - name: Run the recipes
        run: for recipe in $RECIPES; do ./justw "$recipe"; done
