//! Checks and evaluates CEL expressions.
