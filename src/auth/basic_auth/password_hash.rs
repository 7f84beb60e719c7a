//! Compares a password with the hash of an htpasswd entry. Pure, and slow by design.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::access::{HashScheme, HtpasswdEntry};
use md5::{Digest, Md5};
use sha_crypt::{Params, sha256_crypt, sha512_crypt};

pub(super) fn matches(entry: &HtpasswdEntry, password: &[u8]) -> bool {
    let hash = &*entry.hash;
    match entry.scheme {
        HashScheme::Bcrypt => bcrypt::verify(password, hash).unwrap_or(false),
        HashScheme::ShaCrypt => matches_sha_crypt(hash, password),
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

/// The library's own verifier rejects salts that crypt(3) accepts, such as `my_salt-1`.
fn matches_sha_crypt(hash: &str, password: &[u8]) -> bool {
    let fields: Vec<&str> = hash.split('$').collect();
    let (id, params, salt, expected) = match fields[..] {
        ["", id, salt, expected] => (id, Some(Params::default()), salt, expected),
        ["", id, rounds, salt, expected] => (id, rounds.parse::<Params>().ok(), salt, expected),
        _ => return false,
    };
    let Some(params) = params else { return false };

    let bytes = if id == "5" {
        interleave(&sha256_crypt(password, salt.as_bytes(), params), <[u8]>::rotate_left)
    } else {
        interleave(&sha512_crypt(password, salt.as_bytes(), params), <[u8]>::rotate_right)
    };
    encodes_to(&bytes, expected)
}

/// SHA-crypt's byte order. Each group has a byte from each third of the digest, and is rotated one step more
/// than the group before.
fn interleave(digest: &[u8], rotate: fn(&mut [u8], usize)) -> Vec<u8> {
    let third = digest.len() / 3;
    let groups = (0..third).flat_map(|index| {
        let mut group = [digest[2 * third + index], digest[third + index], digest[index]];
        rotate(&mut group, index % 3);
        group
    });
    groups.chain(digest[3 * third..].iter().copied()).collect()
}

fn matches_md5_crypt(hash: &str, password: &[u8]) -> bool {
    const BYTE_ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];

    let Some((setting, expected)) = hash.rsplit_once('$') else { return false };
    let Some((_, salt)) = setting.rsplit_once('$') else { return false };
    let digest = md5_crypt(password, setting.as_bytes(), salt.as_bytes());
    encodes_to(&BYTE_ORDER.map(|index| digest[index]), expected)
}

/// Compares `bytes` with a digest in the little-endian Base64 of crypt(3).
fn encodes_to(bytes: &[u8], expected: &str) -> bool {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

    let mut actual = Vec::new();
    for group in bytes.chunks(3) {
        let bits = group.iter().rev().fold(0_usize, |bits, byte| (bits << 8) | usize::from(*byte));
        actual.extend((0..=group.len()).map(|digit| ALPHABET[(bits >> (6 * digit)) & 63]));
    }
    verify_slices_are_equal(&actual, expected.as_bytes()).is_ok()
}

/// The default of `htpasswd`. RustCrypto has MD5, but not these rounds over it. `setting` is the hash up to
/// the end of its salt.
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
            "$6$tlvloI8tlKoH2qAl$\
             gyHMv5SwNbQ3R7slWsPT9SghwQmknH0T4.ZpNDPThDwjCNzausSrBtwhu1MwkerC44lW1ftqcRZLl6uJDc9O70",
            "$5$rounds=1000$abc$NthHLSLeSQbOo6i1u7M4eZF967japSK8mVKayKlxvQC",
            "$5$my_salt-1$DqrVKadDHZBiM3CVElMbxoog3NjJYJ5wG9R3Gdi/iY6",
            "$6$my_salt-1$\
             7sPAin8f3qyG0.LdYr5fKmGHAaUA6p7xlZHVUyVmgt3aXIO18VsTjRvxxzDmM/yb/2SvQ1N4BEdHd0O0vZWTg1",
            "$5$rounds=1000$a_b!$CM8djePzK02bZ5tOydTpwMs6vW0uBPMLcAeBIi0jOW2",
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
