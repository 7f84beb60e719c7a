//! Invalid and weak keys, one test per class: short secrets, weak RSA keys, points that are not on their
//! curve, a type or an algorithm that does not fit the key, keys for another purpose, and symmetric keys in a
//! key set.

use config::identity::Algorithm;
use num_bigint::BigUint;
use serde_json::{Value, json};

use super::jwks;
use super::key::VerifyKey;
use super::testing::{ALGORITHMS, RSA, Signer, accepts, base64url, hmac_sha256, signing_input};
use crate::secrets::Secret;

/// Loads a key set of `jwk` with the members of `changes`.
fn load(mut jwk: Value, changes: Value) -> Result<Algorithm, String> {
    for (name, value) in changes.as_object().expect("an object") {
        jwk[name] = value.clone();
    }
    jwks::read(json!({"keys": [jwk]}).to_string().as_bytes())
        .map(|(keys, _)| keys[0].algorithm)
        .map_err(|error| error.to_string())
}

#[track_caller]
fn assert_rejected(algorithm: Algorithm, changes: Value, reason: &str) {
    let jwk = Signer::generate(algorithm).jwk();
    assert_eq!(load(jwk.clone(), json!({})), Ok(algorithm));
    let error = load(jwk, changes).expect_err(reason);
    assert!(error.contains(reason), "{error}");
}

#[test]
fn an_hmac_secret_must_be_as_long_as_the_hash() {
    for len in [0, 1, 16, 31] {
        assert!(Secret::from_bytes(vec![b's'; len]).is_err(), "{len}");
    }
    let input = signing_input(Algorithm::HS256);
    // HMAC hashes a secret that is longer than its block of 64 bytes.
    for len in [32, 64, 65, 1000] {
        let secret = vec![b's'; len];
        let token = format!("{input}.{}", base64url(hmac_sha256(&secret, &input)));
        assert!(
            accepts(&VerifyKey::secret(&Secret::from_bytes(secret).expect("long enough")), &token),
            "{len}"
        );
    }
}

#[test]
fn a_short_rsa_modulus_is_rejected_even_with_leading_zeros() {
    for bits in [512_u32, 1024, 2047] {
        let modulus = ((&RSA.modulus >> (2048 - bits)) | BigUint::from(1_u8)).to_bytes_be();
        for zeros in [0, 256] {
            let padded = [vec![0; zeros], modulus.clone()].concat();
            assert_rejected(Algorithm::RS256, json!({"n": base64url(padded)}), &format!("{bits} bits"));
        }
    }
}

#[test]
fn an_rsa_exponent_that_is_one_or_even_is_rejected() {
    for exponent in [&[0][..], &[1], &[0, 0, 1], &[2], &[1, 0, 0]] {
        assert_rejected(Algorithm::RS256, json!({"e": base64url(exponent)}), "exponent");
    }
}

#[test]
fn an_rsa_modulus_with_the_roca_structure_is_rejected() {
    // The flawed generator makes primes of the form k·M + (65537^a mod M), where M is a product of the first
    // primes.
    let primes = (2..=701_u32).filter(|number| (2..*number).all(|divisor| !number.is_multiple_of(divisor)));
    let primorial: BigUint = primes.map(BigUint::from).product();
    let factor = |exponent: u32| {
        let multiple = ((BigUint::from(3_u8) << 1022_u32) / &primorial + exponent) * &primorial;
        multiple + BigUint::from(65537_u32).modpow(&BigUint::from(exponent), &primorial)
    };
    let modulus = factor(1_234) * factor(56_789);
    assert_rejected(Algorithm::RS256, json!({"n": base64url(modulus.to_bytes_be())}), "flawed generator");
}

#[test]
fn a_point_that_is_not_on_its_curve_is_rejected() {
    for (algorithm, len) in [(Algorithm::ES256, 32), (Algorithm::ES384, 48)] {
        let other = Signer::generate(algorithm).jwk();
        let zero = base64url(vec![0; len]);
        assert_rejected(algorithm, json!({"y": other["y"]}), "not on P-");
        assert_rejected(algorithm, json!({"x": zero, "y": zero}), "not on P-");
        assert_rejected(algorithm, json!({"x": base64url(vec![0xff; len])}), "not on P-");
        assert_rejected(algorithm, json!({"x": base64url(vec![1; len - 1])}), "bytes");
    }
}

#[test]
fn a_key_of_another_type_or_curve_than_it_declares_is_rejected() {
    assert_rejected(Algorithm::ES256, json!({"crv": "P-384"}), "expected 48");
    assert_rejected(Algorithm::ES384, json!({"crv": "P-256"}), "expected 32");
    assert_rejected(Algorithm::ES256, json!({"crv": "secp256k1"}), "secp256k1");
    assert_rejected(Algorithm::EdDSA, json!({"crv": "X25519"}), "X25519");
    assert_rejected(Algorithm::ES256, json!({"kty": "RSA"}), "no `n`");
    assert_rejected(Algorithm::RS256, json!({"kty": "EC", "crv": "P-256"}), "no `x`");
}

#[test]
fn a_key_loads_only_for_the_algorithms_of_its_type() {
    let public = || ALGORITHMS.into_iter().filter(|algorithm| !algorithm.is_symmetric());
    for signer in public().map(Signer::generate) {
        let fits =
            |other: Algorithm| other == signer.algorithm || (other.is_rsa() && signer.algorithm.is_rsa());
        for other in ALGORITHMS {
            let loaded = load(signer.jwk(), json!({"alg": format!("{other:?}")}));
            assert_eq!(loaded.ok(), fits(other).then_some(other), "{:?} as {other:?}", signer.algorithm);
        }
        for other in public() {
            let loaded = VerifyKey::public(other, &signer.pem());
            assert_eq!(loaded.is_ok(), fits(other), "{:?} as {other:?}", signer.algorithm);
        }
        for unknown in ["none", "ES512", "RSA-OAEP", "ECDH-ES"] {
            assert!(load(signer.jwk(), json!({"alg": unknown})).is_err(), "{unknown}");
        }
    }
}

#[test]
fn a_key_for_encryption_is_not_loaded() {
    for algorithm in [Algorithm::RS256, Algorithm::ES256, Algorithm::EdDSA] {
        assert_rejected(algorithm, json!({"use": "enc"}), "no usable signature key");
        assert_rejected(algorithm, json!({"key_ops": ["encrypt", "wrapKey"]}), "no usable signature key");
        assert_rejected(algorithm, json!({"key_ops": []}), "no usable signature key");
    }
}

#[test]
fn a_key_set_yields_no_symmetric_key() {
    let with = |algorithm, name: &str, value: &str| {
        let mut jwk = Signer::generate(algorithm).jwk();
        jwk[name] = value.into();
        jwk
    };
    let set = json!({"keys": [
        with(Algorithm::ES256, "kid", "a"),
        with(Algorithm::EdDSA, "kid", "a"),
        with(Algorithm::HS256, "alg", "HS256"),
        with(Algorithm::HS256, "alg", "A256GCM"),
        with(Algorithm::HS256, "alg", "A256KW"),
    ]});
    let (keys, skipped) = jwks::read(set.to_string().as_bytes()).expect("the first key is valid");
    assert_eq!(
        keys.iter().map(|key| key.algorithm).collect::<Vec<_>>(),
        [Algorithm::ES256, Algorithm::EdDSA]
    );
    assert_eq!(skipped.len(), 3, "{skipped:?}");
}
