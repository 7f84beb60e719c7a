#!/bin/sh
# A RUSTC_WORKSPACE_WRAPPER that counts the executed lines of the crates that measure.sh reports.
case ${CARGO_CRATE_NAME:-} in
quorumgate_state | quorumgate_cluster | quorumgate_quota | quorumgate_simulation) exec "$@" -C instrument-coverage ;;
*) exec "$@" ;;
esac
