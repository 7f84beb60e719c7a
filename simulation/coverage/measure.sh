#!/usr/bin/env bash
# measure.sh SIMULATOR SEEDS FOLDER: runs a range of seeds with a simulator that was built with instrument.sh, and prints the line coverage.
# Run it in the repository's root, with the llvm-profdata and llvm-cov of rustc's LLVM version on the PATH.
set -euo pipefail
simulator=$1
seeds=$2
folder=$3
sources=(cluster/state cluster/src/raft src/quota)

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
