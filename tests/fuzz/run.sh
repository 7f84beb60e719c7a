#!/usr/bin/env bash
# Builds the fuzz targets and runs them, one on each core. Fails if any of them finds something.
#
#   tests/fuzz/run.sh [SECONDS] [TARGET...]     default: 600 seconds for each of all targets
#
# The corpus grows in tests/fuzz/corpus/TARGET. Failing inputs and the log are in tests/fuzz/artifacts/TARGET.
set -euo pipefail
cd "$(dirname "$0")/../.."
cargo=${CARGO:-cargo}
fuzz=tests/fuzz

seconds=600
if [[ ${1:-} =~ ^[1-9][0-9]*$ ]]; then
    seconds=$1
    shift
fi
targets=("$@")
if [ $# -eq 0 ]; then
    mapfile -t targets < <(basename -s .rs "$fuzz"/targets/*.rs)
fi
for target in "${targets[@]}"; do
    if [ ! -f "$fuzz/targets/$target.rs" ]; then
        echo "There is no fuzz target \"$target\". The targets are: $(basename -s .rs "$fuzz"/targets/*.rs | xargs)" >&2
        exit 2
    fi
done

# The coverage feedback that libFuzzer needs. Sanitizers would need a nightly compiler.
flags=(--cfg tokio_unstable --cfg fuzzing -Cpasses=sancov-module)
flags+=(-Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares})
host=$(rustc --print host-tuple)

# The same dependency versions as the product. With --target, the flags are not for build scripts and macros.
cp Cargo.lock "$fuzz/Cargo.lock"
RUSTFLAGS="${flags[*]}" "$cargo" build --manifest-path "$fuzz/Cargo.toml" --bins --target "$host" --target-dir target/fuzz
binaries=target/fuzz/$host/debug

run_target() {
    local target=$1
    local corpus=$fuzz/corpus/$target artifacts=$fuzz/artifacts/$target
    mkdir -p "$corpus" "$artifacts"
    if "$binaries/$target" "$corpus" -artifact_prefix="$artifacts/" -max_total_time="$seconds" \
        -timeout=60 -print_final_stats=1 >"$artifacts/log" 2>&1; then
        awk -v target="$target" '$2 == "DONE" {
            printf "%s: %s executions, %s edges, %s features, no findings\n", target, substr($1, 2), $4, $6
        }' "$artifacts/log"
    else
        tail -n 30 "$artifacts/log"
        echo "$target: FAILED. To reproduce: $binaries/$target $artifacts/FILE"
        return 1
    fi
}

export -f run_target
export fuzz binaries seconds
# shellcheck disable=SC2016  # The inner shell expands the name of the target.
printf '%s\n' "${targets[@]}" | xargs -n 1 -P "$(getconf _NPROCESSORS_ONLN)" bash -c 'run_target "$1"' bash
