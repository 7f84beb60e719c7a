#!/usr/bin/env bash
# Checks arm64 Linux and macOS from an x86-64 machine: .ci/platforms.sh [macos|arm64]
set -euo pipefail
cd "$(dirname "$0")/.."
source .ci/common.sh

ARM64=aarch64-unknown-linux-gnu
MACOS=aarch64-apple-darwin
binaries=$PWD/target/cross/$ARM64/debug

cross_cargo() { cargo "$1" --locked --target-dir target/cross "${@:2}"; }

# Linking would need Apple's SDK. Zig has the headers for the C parts.
check_macos() {
    step "macOS: all targets compile"
    rustup target add "$MACOS"
    virtualenv zig ziglang==0.17.1
    local zig=(target/zig/lib/*/site-packages/ziglang/zig)
    # The last CPU wins. Zig does not know the one that mimalloc names.
    printf '#!/bin/sh\nexec "%s" cc -target aarch64-macos -g0 -fno-sanitize=undefined "$@" -mcpu=apple_m1\n' \
        "$PWD/${zig[0]}" >target/zig/cc
    chmod +x target/zig/cc

    CRATE_CC_NO_DEFAULTS=1 CC_aarch64_apple_darwin=$PWD/target/zig/cc AR_aarch64_apple_darwin=ar \
        cross_cargo check --target "$MACOS" --workspace --all-targets
}

# Runs a command that starts arm64 programs. The emulator is registered only in a new namespace (Linux 6.7).
emulated() {
    unshare --user --map-root-user --mount sh -ec '
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
        cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
        exec "$@"' sh "$@"
}

check_arm64() {
    rustup target add "$ARM64"
    need aarch64-linux-gnu-gcc gcc-aarch64-linux-gnu libc6-dev-arm64-cross
    [ -e /usr/lib/binfmt.d/qemu-aarch64.conf ] || debian_packages qemu-user qemu-user-binfmt
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=qemu-aarch64
    # ARMv8.0, the oldest arm64 processors.
    export QEMU_CPU=cortex-a72 QEMU_LD_PREFIX=/usr/aarch64-linux-gnu

    step "arm64: build"
    cross_cargo build --target "$ARM64" --workspace --bin quorumgate --bin quorumgate-simulation
    step "arm64: a limited route"
    emulated python3 -B tests/third_party/limited_route.py --binary "$binaries/quorumgate"
    step "arm64: one seed gives the same history twice"
    emulated "$binaries/quorumgate-simulation" meta --seeds 1 --nodes 3 --for 5s
    step "arm64: the unit tests of state and quota"
    # The model checks, the closed-loop simulations and the tests with thousands of tenants have one thread, so they tell nothing about
    # arm64, and are slow under qemu.
    cross_cargo test --target "$ARM64" --lib --package quorumgate-state --package quorumgate-quota -- \
        --skip model_check:: --skip _model:: --skip closed_loop:: --skip properties:: \
        --skip references:: --skip same_bills:: --skip quota_renames:: --skip scheduled_changes::
    step "arm64: all targets compile"
    cross_cargo check --target "$ARM64" --workspace --all-targets
}

for platform in ${1:-macos arm64}; do
    "check_$platform"
done
