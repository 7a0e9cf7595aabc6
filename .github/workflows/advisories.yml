# NOT YET RUN: this workflow has been checked only with actionlint.
#
# Advisories appear without a commit, so they are checked on a schedule. The release workflow calls it too.
name: Advisories

on:
  schedule:
    - cron: "17 5 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    name: Advisories and licenses
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: ./justw deny
      - run: ./justw advisories
