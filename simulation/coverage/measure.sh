#!/usr/bin/env bash
# measure.sh [SEEDS]: builds the simulator with instrument.sh, runs a range of seeds (default: 0..32), and prints the line coverage.
set -euo pipefail
cd "$(dirname "$0")/../.."
source .ci/common.sh

simulator=target/optimized/debug/quorumgate-simulation
seeds=${1:-0..32}
folder=target/coverage
sources=(cluster/state cluster/src/raft src/quota)

llvm_tools
PATH=$llvm:$PATH
RUSTC_WORKSPACE_WRAPPER=$PWD/simulation/coverage/instrument.sh \
    CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 CARGO_BUILD_BUILD_DIR=target \
    cargo build --workspace --bin quorumgate-simulation --target-dir target/optimized

mkdir -p "$folder"
rm -f "$folder"/*.profraw
# Unlike `sweep`, this does not go on to minimize a seed that fails, which would add to the counts.
status=0
seq "${seeds%..*}" $((${seeds#*..} - 1)) |
    LLVM_PROFILE_FILE=$folder/%2m.profraw xargs --max-args 1 --max-procs 2 "$simulator" run --seed >"$folder/runs.txt" || status=$?
llvm-profdata merge --sparse --output "$folder/merged" "$folder"/*.profraw

options=("$simulator" --instr-profile "$folder/merged")
llvm-cov show "${options[@]}" --show-instantiations=false "${sources[@]}" >"$folder/lines.txt"
for source in "${sources[@]}"; do
    llvm-cov report "${options[@]}" "$source" | awk -v source="$source" '$1 == "TOTAL" { print source ": " $10 " of " $8 " lines" }'
done
exit "$status"
