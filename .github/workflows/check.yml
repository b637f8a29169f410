# Every change runs `.ci/run`, a few parts of the release checks, and the other operating systems.
# A manual run has every part. So has the nightly one, which uses fresh seeds instead of fixed ones.
name: check

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

# The event is part of the group, so that a push to `main` cannot cancel the nightly run.
concurrency:
  group: check-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: 0
  LOCK_TEST_SUDO: 1

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
        with:
          cache: test
      - run: .ci/run

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
        with:
          cache: portable
      - run: cargo xtask test portable

  select-parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      parts: ${{ steps.all.outputs.parts || '["builds", "licenses", "tls"]' }}
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - id: all
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: |
          parts=$(cargo xtask list --json)
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  # One runner has neither the time nor the disk for all parts, and some need a quiet machine.
  part:
    needs: select-parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.select-parts.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the released versions are built from the history
      - uses: ./.github/actions/setup
        with:
          rust: stable # no part runs clippy, and some build the newest versions of other crates
          # A cache for each part would exceed the repository's 10 GB, so most share that of `workspace`.
          cache: ${{ contains(fromJSON('["builds", "tls"]'), matrix.part) && matrix.part || 'workspace' }}
          save-cache: ${{ contains(fromJSON('["builds", "tls", "workspace"]'), matrix.part) }}
      # The summary of the next step says how to replay this seed.
      - if: github.event_name == 'schedule'
        run: echo "LOCK_TESTKIT_SEED=$GITHUB_RUN_ID" >>"$GITHUB_ENV"
      - run: cargo xtask test ${{ matrix.part }}
