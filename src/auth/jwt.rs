//! JSON Web Tokens (JWT): parsing, keys, JWKS and validation. Pure.

pub mod claims;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod iss;
pub mod jwks;
pub mod key;
mod key_set;
pub mod mint;
pub mod pasted;
pub mod policy;
mod rsa;
pub mod token;
pub mod verifiers;

pub use config::json;

#[cfg(test)]
mod key_tests;
#[cfg(test)]
mod signature_tests;
#[cfg(test)]
mod testing;
