#!/bin/sh
# Builds the fastest binary, by profile-guided optimisation: a first build counts what a gateway does under load, and a second
# one is laid out by these counts. Prints where the binary is.
#
#   binary=$(sh config/deploy/optimise.sh) && sh config/deploy/package.sh "$binary"
#
# Needs Python, curl, and the `llvm-profdata` of the compiler's own LLVM: `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -eu
cd "$(dirname "$0")/../.."
host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
if ! command -v "$profdata" >/dev/null; then
    echo "found no $profdata: run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA" >&2
    exit 1
fi
binary=$PWD/target/$host/dist/quorumgate
# With --target, the flag is not for build scripts and macros.
build() { CARGO_ENCODED_RUSTFLAGS=$1 cargo build --profile dist --package quorumgate --bin quorumgate --target "$host" --target-dir target; }
counts=$(mktemp -d)
trap 'rm -rf "$counts"' EXIT

build -Cprofile-generate
LLVM_PROFILE_FILE="$counts/%m.profraw" python3 -B tests/bench/training.py --binary "$binary" >&2
"$profdata" merge --output "$counts/all.profdata" "$counts"/*.profraw
build "-Cprofile-use=$counts/all.profdata"
echo "$binary"
