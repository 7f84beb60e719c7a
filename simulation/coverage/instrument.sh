#!/bin/sh
# A RUSTC_WORKSPACE_WRAPPER that counts the executed lines of the crates that measure.sh reports.
case ${CARGO_CRATE_NAME:-} in
quorumgate_state | quorumgate_cluster | quorumgate_quota) exec "$@" -C instrument-coverage ;;
# A run starts and exits before `main`, so the profiler has to start even earlier.
quorumgate_simulation) exec "$@" -C instrument-coverage -C link-arg=-Wl,-init=__llvm_profile_initialize ;;
*) exec "$@" ;;
esac
