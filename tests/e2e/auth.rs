//! Authentication and authorization of clients and operators.

mod challenges;
mod forged_tokens;
mod jwks;
mod login;
mod operators;
mod revocation;
