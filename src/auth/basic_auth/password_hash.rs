//! Compares a password with the hash of an htpasswd entry. Pure, and slow by design.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::access::{HashScheme, HtpasswdEntry};
use md5::{Digest, Md5};
use sha_crypt::{PasswordVerifier, ShaCrypt};

pub(super) fn matches(entry: &HtpasswdEntry, password: &[u8]) -> bool {
    let hash = &*entry.hash;
    match entry.scheme {
        HashScheme::Bcrypt => bcrypt::verify(password, hash).unwrap_or(false),
        HashScheme::ShaCrypt => ShaCrypt::default().verify_password(password, hash).is_ok(),
        HashScheme::Md5Crypt => matches_md5_crypt(hash, password),
        HashScheme::Sha1 => matches_sha1(hash, password),
    }
}

/// The salt of `{SSHA}` follows the digest. `{SHA}` has none.
fn matches_sha1(hash: &str, password: &[u8]) -> bool {
    let decoded =
        hash.split_once('}').and_then(|(_, encoded)| STANDARD.decode(encoded).ok()).unwrap_or_default();
    let Some((expected, salt)) = decoded.split_at_checked(SHA1_OUTPUT_LEN) else { return false };
    let actual = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat());
    verify_slices_are_equal(actual.as_ref(), expected).is_ok()
}

fn matches_md5_crypt(hash: &str, password: &[u8]) -> bool {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const BYTE_ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];

    let Some((setting, expected)) = hash.rsplit_once('$') else { return false };
    let Some((_, salt)) = setting.rsplit_once('$') else { return false };
    let digest = md5_crypt(password, setting.as_bytes(), salt.as_bytes());

    let bits = u128::from_le_bytes(BYTE_ORDER.map(|index| digest[index]));
    let actual: Vec<u8> = (0..22).map(|digit| ALPHABET[((bits >> (6 * digit)) & 63) as usize]).collect();
    verify_slices_are_equal(&actual, expected.as_bytes()).is_ok()
}

/// The default of `htpasswd`. RustCrypto has MD5, but not these rounds over it. `setting` is the hash up to the end of its salt.
fn md5_crypt(password: &[u8], setting: &[u8], salt: &[u8]) -> [u8; 16] {
    let alternate = Md5::digest([password, salt, password].concat());
    let mut input = [password, setting].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        input.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }

    let mut digest: [u8; 16] = Md5::digest(input).into();
    for round in 0..1_000 {
        let (first, last) = if round % 2 == 1 { (password, &digest[..]) } else { (&digest[..], password) };
        let mut next = Md5::new_with_prefix(first);
        if round % 3 != 0 {
            next.update(salt);
        }
        if round % 7 != 0 {
            next.update(password);
        }
        digest = next.chain_update(last).finalize().into();
    }
    digest
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are from libxcrypt, `openssl passwd` and Python's `hashlib`.
    #[test]
    fn each_scheme_accepts_only_its_password() {
        for hash in [
            "$2y$04$abcdefghijklmnopqrstuuMldIk045H4ieKKa9LMRaElqnj44U.sq",
            "$apr1$OMaZ7UsG$ZcHT826ewp8G6QG77nq6L0",
            "$1$86v/peby$o7G9K4vJmZ2W27OgqAeZP0",
            "$5$khTzuhFV2BKRVOdc$EA.yAibWs6odAslnXjT5j3k9yYXJlP8gV.pHzFf7U/0",
            "$6$tlvloI8tlKoH2qAl$gyHMv5SwNbQ3R7slWsPT9SghwQmknH0T4.ZpNDPThDwjCNzausSrBtwhu1MwkerC44lW1ftqcRZLl6uJDc9O70",
            "$5$rounds=1000$abc$NthHLSLeSQbOo6i1u7M4eZF967japSK8mVKayKlxvQC",
            "{SHA}zNktil/Z2OZYj1TuhevHHchq4k8=",
            "{SSHA}A/5cQkqVM8cebKuFEAUgVuo77i9zYWx0",
        ] {
            let entry = HtpasswdEntry::parse(&format!("ann:{hash}")).expect(hash);
            assert!(matches(&entry, b"a password of some length"), "{hash}");
            for wrong in ["", "a password of some lengt", hash] {
                assert!(!matches(&entry, wrong.as_bytes()), "{hash}");
            }
        }
    }
}
