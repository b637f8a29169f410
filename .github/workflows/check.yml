# Every change runs what `.ci/run` does, plus the quick parts and other operating systems. The
# nightly jobs run everything. `cargo xtask` installs the servers and tools that it needs.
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

env:
  CARGO_INCREMENTAL: 0
  CARGO_TERM_COLOR: always
  LOCK_TEST_SUDO: 1

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      - run: rustup default stable
      # Kubernetes and MinIO come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
      - run: echo "$RUNNER_TEMP/micromamba" >>"$GITHUB_PATH"
      - run: .ci/run

  part:
    strategy:
      fail-fast: false
      matrix:
        part: [builds, licenses, platforms, tls]
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal
      - run: rustup default stable
      # `cargo-deny` and the compiler for other platforms come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
      - run: echo "$RUNNER_TEMP/micromamba" >>"$GITHUB_PATH"
      - run: cargo xtask test release ${{ matrix.part }}

  # These runners have no database servers, and `lock-harness` and `lockctl` need Unix.
  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal
      - run: rustup default stable
      - name: check the libraries with all features
        run: >-
          cargo check --locked --all-features -p lock-core -p lock-dynamodb -p lock-etcd -p lock-kubernetes -p lock-memory
          -p lock-metrics -p lock-mysql -p lock-object-store -p lock-postgres -p lock-quorum -p lock-recipes -p lock-redis
          -p lock-register -p lock-sqlite -p lock-testkit -p leasehold
      - name: check lockctl
        if: runner.os != 'Windows'
        run: cargo check --locked -p lockctl
      - name: run the conformance suite in virtual time on in-memory stores
        run: cargo test --locked -p lock-tests --test memory --test register -- --skip memory_threads

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the released versions are built from the history
      - run: rustup toolchain install stable --profile minimal
      - run: rustup default stable
      # MySQL, Kubernetes, MinIO, Valkey and some tools come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
      - run: echo "$RUNNER_TEMP/micromamba" >>"$GITHUB_PATH"
      - run: cargo xtask test release

  minimum-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - name: compile and test with the Rust version that Cargo.toml promises
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" xtask test release minimum-rust
