# Builds static Linux binaries of `lockctl`. For a version tag, they are attached to a draft
# release. A manual run only uploads them as artifacts.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  CARGO_TERM_COLOR: always
  LOCK_TEST_SUDO: 1

jobs:
  lockctl:
    strategy:
      matrix:
        include:
          - { os: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { os: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    env:
      TARGET: ${{ matrix.target }}
      LOCK_TEST_LOCKCTL: ${{ github.workspace }}/target/${{ matrix.target }}/release/lockctl
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --target "$TARGET"
      - run: rustup default stable
      # SQLite and ring contain C code.
      - run: sudo apt-get update && sudo apt-get install -y musl-tools
      - run: TARGET_CC=musl-gcc cargo build --locked --release -p lockctl --all-features --target "$TARGET"
      - name: check that the binary is static
        run: file "$LOCK_TEST_LOCKCTL" | grep -E 'static(ally|-pie) linked'
      - name: test the binary against every store
        run: cargo xtask test -- -p lockctl --test stores --test commands
      - name: package the binary
        run: |
          mkdir dist
          tar -czf "dist/lockctl-$TARGET.tar.gz" LICENSE-* -C "$(dirname "$LOCK_TEST_LOCKCTL")" lockctl
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: dist

  publish:
    if: github.ref_type == 'tag'
    needs: lockctl
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: create a draft release
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum lockctl-*.tar.gz >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag \
            --notes "See CHANGELOG.md." lockctl-*.tar.gz SHA256SUMS
