#!/bin/sh
# Builds the binary that packages and images ship, and prints its path. It uses profile-guided optimization if the tools of
# optimise.sh are installed, unless PGO=off. With PGO=on, it fails without them. The debug information is moved to PATH.debug.
# With CONTROLLER=on, it also builds the Kubernetes controller, as PATH-controller.
# With SIMULATOR=on, it also builds the simulator, as PATH-simulation.
set -eu
cd "$(dirname "$0")/../.."
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$(rustc --print host-tuple)/bin/llvm-profdata}
has() { command -v "$1" >/dev/null; }

if [ "${PGO:-}" != off ] && has "$profdata" && has python3 && has curl; then
    built=$(sh config/deploy/optimise.sh)
elif [ "${PGO:-}" = on ]; then
    echo "error: PGO needs python3, curl and \`rustup component add llvm-tools\`. Set PGO=off for a slower binary." >&2
    exit 1
else
    [ "${PGO:-}" = off ] || echo "Building without PGO, which needs python3, curl and \`rustup component add llvm-tools\`." >&2
    # Without the flags of .cargo/config.toml, which only the simulator needs: they make each task slower.
    RUSTFLAGS='' cargo build --profile dist --package quorumgate --bin quorumgate --target-dir target
    built=target/dist/quorumgate
fi

binary=$PWD/target/shipped/quorumgate
mkdir -p target/shipped
ship() {
    objcopy --only-keep-debug --compress-debug-sections "$1" "$2.debug"
    objcopy --strip-all --add-gnu-debuglink="$2.debug" "$1" "$2"
}
ship "$built" "$binary"

# image.sh must not find the programs of an earlier build.
rm -f "$binary"-controller* "$binary"-simulation*

# Neither serves requests, so they share one build without link-time optimization.
set --
[ "${CONTROLLER:-}" != on ] || set -- "$@" --package quorumgate-controller
[ "${SIMULATOR:-}" != on ] || set -- "$@" --package quorumgate-simulation
[ $# -eq 0 ] || RUSTFLAGS='--cfg tokio_unstable' cargo build --release "$@" --target-dir target
[ "${CONTROLLER:-}" != on ] || ship target/release/quorumgate-controller "$binary-controller"
[ "${SIMULATOR:-}" != on ] || ship target/release/quorumgate-simulation "$binary-simulation"
echo "$binary"
