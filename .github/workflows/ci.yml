name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

env:
  RUST_VERSION: "1.100"

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # .ci/run installs Debian packages as root.
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          # .ci/run compares the records of releases with their history.
          fetch-depth: 0
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get update -q
          apt-get install -qy --no-install-recommends python3-venv
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run

  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default "$RUST_VERSION"
      - run: cargo run -- demo --duration 30s --kill leader
      - run: cargo test --workspace

  audit:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-audit
      - run: cargo audit

  release-files:
    if: github.ref_type == 'tag'
    needs: [checks, audit]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build on Debian 12, for its older glibc
        run: |
          docker run --rm --init --volume "$PWD:/src" --workdir /src "rust:$RUST_VERSION-bookworm" sh -ec '
            rustup component add llvm-tools
            PGO=on CONTROLLER=on SIMULATOR=on sh config/deploy/build.sh'
      - name: Package
        run: |
          rustup default "$RUST_VERSION"
          sh config/deploy/release.sh --binaries target/shipped --out "$RUNNER_TEMP/release"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: ${{ runner.temp }}/release

  release:
    needs: release-files
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: ${{ runner.temp }}/architectures
      - name: Merge the files of both architectures
        run: |
          mkdir "$RUNNER_TEMP/release"
          cd "$RUNNER_TEMP/release"
          # One at a time, because both have the chart.
          for folder in ../architectures/*; do cp "$folder"/quorumgate* .; done
          sha256sum quorumgate* >SHA256SUMS
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { selected = ($2 == version); next } selected' docs/CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file - "$RUNNER_TEMP"/release/*
