#!/bin/sh
# Builds the fastest binary, by profile-guided optimisation: a first build counts what a gateway does under load, and a second
# one is laid out by these counts. Prints where the binary is.
#
#   binary=$(sh config/deploy/optimise.sh) && sh config/deploy/package.sh "$binary"
#
# After an interruption, run it again: it keeps the compiled crates and a complete profile.
# After a change to code that no request runs, PGO_PROFILE=target/pgo/NAME.profdata reuses that profile and the crates built with it.
#
# Needs Python, curl, and the `llvm-profdata` of the compiler's own LLVM: `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -eu
cd "$(dirname "$0")/../.."
host=$(rustc --print host-tuple)
tools=$(rustc --print sysroot)/lib/rustlib/$host/bin
profdata=${LLVM_PROFDATA:-$tools/llvm-profdata}
if ! command -v "$profdata" >/dev/null; then
    echo "found no $profdata: run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA" >&2
    exit 1
fi
state=$PWD/target/pgo

# build FLAG TARGET_DIR [FLAG_OF_THE_BINARY...]. With --target, FLAG is not for build scripts and macros.
build() {
    flag=$1
    target_dir=$2
    shift 2
    CARGO_ENCODED_RUSTFLAGS=$flag cargo rustc --profile dist --package quorumgate --bin quorumgate \
        --target "$host" --target-dir "$target_dir" -- "$@"
}

# optimize PROFILE: builds the final binary, and prints its path.
optimize() {
    build "-Cprofile-use=$1" target
    echo "$PWD/target/$host/dist/quorumgate"
}

if [ -n "${PGO_PROFILE:-}" ]; then
    [ -s "$PGO_PROFILE" ] || { echo "error: PGO_PROFILE=$PGO_PROFILE is missing or empty. Profiles are in $state." >&2; exit 1; }
    echo "warning: reusing $PGO_PROFILE. Changed functions get no PGO; unset PGO_PROFILE to train again." >&2
    optimize "$(cd "$(dirname "$PGO_PROFILE")" && pwd)/$(basename "$PGO_PROFILE")"
    exit
fi

# In its own target directory, this build stays fresh while the second one runs.
if [ "$host" = x86_64-unknown-linux-gnu ] && [ -x "$tools/gcc-ld/ld.lld" ]; then
    # The counters are placed before link-time optimization, so this binary needs none. Turning it off in the Cargo profile would change
    # the symbol names. The libraries therefore remain bitcode, which only LLD can link, and LLD is the default only on this target.
    build -Cprofile-generate "$state" -Clto=off -Clink-arg=-Wl,--lto-O0
else
    build -Cprofile-generate "$state"
fi
instrumented=$state/$host/dist/quorumgate

# The profile's path is a compiler flag, so it must stay the same for cargo to resume, and change with the code or the load.
inputs=$(sha256sum "$instrumented" tests/bench/*.py tests/third_party/gateway.py)
profile=$state/$(echo "$inputs" | LC_ALL=C sort | sha256sum | cut -c 1-16).profdata
if [ -s "$profile" ]; then
    echo "Resuming with the profile $profile. Remove it to train again." >&2
else
    rm -rf "$state"/counts.*
    counts=$(mktemp -d "$state/counts.XXXXXX")
    LLVM_PROFILE_FILE="$counts/%m.profraw" python3 -B tests/bench/training.py --binary "$instrumented" >&2
    "$profdata" merge --output "$counts/all.profdata" "$counts"/*.profraw
    mv "$counts/all.profdata" "$profile"
    rm -rf "$counts"
fi

optimize "$profile"
