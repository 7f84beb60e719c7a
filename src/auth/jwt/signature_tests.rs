//! Invalid signatures, one test per class. Each test also verifies the valid token from which it derives its
//! cases.
//!
//! - All algorithms: modified or missing parts, JSON serialization, invalid base64url, wrong signature
//!   length, another key or algorithm, `none`, an embedded key, a public key as HMAC secret.
//! - RSA: signatures out of range, malformed PKCS #1 v1.5 padding and DigestInfo, malformed PSS encoding.
//! - ECDSA and EdDSA: scalars that are zero, trivial or not reduced, and DER in place of the fixed-length
//!   form.

use aws_lc_rs::digest::{self, SHA256, SHA384, SHA512};
use config::identity::Algorithm;
use num_bigint::BigUint;
use serde_json::json;

use super::key::VerifyKey;
use super::testing::{
    ALGORITHMS, RSA, RsaKey, Signer, accepts, base64url, big_endian, hmac_sha256, signing_input,
};

/// A key pair and a valid token.
struct Fixture {
    signer: Signer,
    key: VerifyKey,
    input: String,
    signature: Vec<u8>,
}

impl Fixture {
    fn new(algorithm: Algorithm) -> Self {
        let signer = Signer::generate(algorithm);
        let input = signing_input(algorithm);
        let fixture = Self { key: signer.verify_key(), signature: signer.sign(&input), signer, input };
        assert!(fixture.accepts_signature(&fixture.signature), "{algorithm:?}");
        fixture
    }

    fn all() -> impl Iterator<Item = Self> {
        ALGORITHMS.into_iter().map(Self::new)
    }

    /// Header, payload and signature, encoded.
    fn parts(&self) -> [String; 3] {
        let (header, payload) = self.input.split_once('.').expect("two parts");
        [header.to_owned(), payload.to_owned(), base64url(&self.signature)]
    }

    fn accepts_signature(&self, signature: &[u8]) -> bool {
        accepts(&self.key, &format!("{}.{}", self.input, base64url(signature)))
    }

    #[track_caller]
    fn assert_rejects(&self, token: &str) {
        assert!(!accepts(&self.key, token), "{:?} accepts {token}", self.signer.algorithm);
    }

    #[track_caller]
    fn assert_rejects_signature(&self, signature: &[u8]) {
        self.assert_rejects(&format!("{}.{}", self.input, base64url(signature)));
    }
}

#[test]
fn any_payload_and_whitespace_in_the_header_are_accepted() {
    for fixture in Fixture::all() {
        let header = base64url(format!("{{ \"alg\" :\t\"{:?}\"\r\n}}", fixture.signer.algorithm));
        for payload in [&[][..], &[0], &[0; 32], &[0xff; 1000]] {
            let token = fixture.signer.token(&format!("{header}.{}", base64url(payload)));
            assert!(accepts(&fixture.key, &token), "{token}");
        }
    }
}

#[test]
fn a_change_to_any_byte_of_a_token_is_rejected() {
    for fixture in Fixture::all() {
        let token = fixture.parts().join(".");
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(at..=at, if &token[at..=at] == "A" { "Q" } else { "A" });
            fixture.assert_rejects(&changed);
        }
    }
}

#[test]
fn missing_and_extra_parts_and_json_serialization_are_rejected() {
    for fixture in Fixture::all() {
        let [header, payload, signature] = fixture.parts();
        let layouts = [
            "", ".", "..", "H", "P", "H.P", "H.S", "P.S", "H.P.", "H..S", ".P.S", ".P.", "H.P.S.", ".H.P.S",
            "H.P.S.S",
        ];
        for layout in layouts {
            let part = |name| match name {
                "H" => header.as_str(),
                "P" => payload.as_str(),
                "S" => signature.as_str(),
                _ => "",
            };
            fixture.assert_rejects(&layout.split('.').map(part).collect::<Vec<_>>().join("."));
        }
        fixture.assert_rejects(
            &json!({"protected": header, "payload": payload, "signature": signature}).to_string(),
        );
        let general =
            json!({"payload": payload, "signatures": [{"protected": header, "signature": signature}]});
        fixture.assert_rejects(&general.to_string());
    }
}

#[test]
fn invalid_base64url_is_rejected_even_if_it_was_signed() {
    let fixture = Fixture::new(Algorithm::HS256);
    for part in 0..3 {
        for extra in [" ", "\n", "\0", "=", "==", "+", "/", "?", "é"] {
            for at in [0, 4, fixture.parts()[part].len()] {
                let mut parts = fixture.parts();
                parts[part].insert_str(at, extra);
                fixture.assert_rejects(&parts.join("."));
                if part < 2 {
                    fixture.assert_rejects(&fixture.signer.token(&parts[..2].join(".")));
                }
            }
        }
    }
    // "AA" and "AB" differ only in unused bits.
    let [header, payload, mut signature] = fixture.parts();
    assert!(accepts(&fixture.key, &fixture.signer.token(&format!("{header}.AA"))));
    fixture.assert_rejects(&fixture.signer.token(&format!("{header}.AB")));
    let last = signature.pop().expect("not empty");
    fixture.assert_rejects(&format!("{header}.{payload}.{signature}{}", char::from(last as u8 + 1)));
}

#[test]
fn a_signature_of_the_wrong_length_is_rejected() {
    for fixture in Fixture::all() {
        let valid = fixture.signature.as_slice();
        (0..valid.len()).for_each(|len| fixture.assert_rejects_signature(&valid[..len]));
        fixture.assert_rejects_signature(&valid[1..]);
        for extra in [&[0][..], &[0, 0], valid, &[0xff; 4096]] {
            fixture.assert_rejects_signature(&[valid, extra].concat());
            fixture.assert_rejects_signature(&[extra, valid].concat());
        }
    }
}

#[test]
fn a_signature_by_another_key_or_algorithm_is_rejected() {
    let others = ALGORITHMS.map(Signer::generate);
    for fixture in Fixture::all() {
        let algorithm = fixture.signer.algorithm;
        // The RSA algorithms share one key, so for them only the padding or the hash differs.
        for other in others.iter().filter(|other| other.algorithm != algorithm || !algorithm.is_rsa()) {
            fixture.assert_rejects(&other.token(&fixture.input));
            fixture.assert_rejects(&other.token(&signing_input(other.algorithm)));
            if other.algorithm != algorithm {
                fixture.assert_rejects(&fixture.signer.token(&signing_input(other.algorithm)));
            }
        }
    }
}

#[test]
fn the_algorithm_none_is_rejected() {
    for fixture in Fixture::all() {
        for name in ["none", "None", "NONE", ""] {
            let input = format!("{}.e30", base64url(json!({"alg": name}).to_string()));
            fixture.assert_rejects(&format!("{input}."));
            fixture.assert_rejects(&fixture.signer.token(&input));
        }
    }
}

#[test]
fn a_key_in_the_header_is_not_used() {
    let fixture = Fixture::new(Algorithm::ES256);
    let other = Signer::generate(Algorithm::ES256);
    let header = json!({"alg": "ES256", "jwk": other.jwk()});
    fixture.assert_rejects(&other.token(&format!("{}.e30", base64url(header.to_string()))));
}

#[test]
fn a_public_key_is_not_an_hmac_secret() {
    let input = signing_input(Algorithm::HS256);
    for fixture in Fixture::all().filter(|fixture| !fixture.signer.algorithm.is_symmetric()) {
        let pem = fixture.signer.pem();
        let raw = fixture.signer.public_key_bytes();
        for secret in [pem.as_bytes(), pem.trim().as_bytes(), raw.as_slice()] {
            fixture.assert_rejects(&format!("{input}.{}", base64url(hmac_sha256(secret, &input))));
        }
    }
}

#[test]
fn an_rsa_signature_that_is_trivial_or_not_reduced_is_rejected() {
    let modulus = &RSA.modulus;
    for fixture in Fixture::all().filter(|fixture| fixture.signer.algorithm.is_rsa()) {
        let not_reduced = BigUint::from_bytes_be(&fixture.signature) + modulus;
        for number in [BigUint::ZERO, BigUint::from(1_u8), modulus - 1_u8, modulus.clone(), not_reduced] {
            fixture.assert_rejects_signature(&big_endian(&number, RsaKey::LEN_BYTES));
        }
    }
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, u8::try_from(content.len()).expect("short")], content].concat()
}

/// Encodings that a lenient parser could take for `der(tag, content)`.
fn malformed_der(tag: u8, content: &[u8]) -> Vec<Vec<u8>> {
    let len = u8::try_from(content.len()).expect("short");
    let valid = der(tag, content);
    let with_length = |length: &[u8]| [&[tag], length, content].concat();

    vec![
        // Long form, leading zero, off by one, overflow of 32 and 64 bits, huge, indefinite.
        with_length(&[0x81, len]),
        with_length(&[0x82, 0, len]),
        with_length(&[len + 1]),
        with_length(&[len.wrapping_sub(1)]),
        with_length(&[0x85, 1, 0, 0, 0, len]),
        with_length(&[0x89, 1, 0, 0, 0, 0, 0, 0, 0, len]),
        with_length(&[0x84, 0xff, 0xff, 0xff, 0xff]),
        [with_length(&[0x80]), vec![0, 0]].concat(),
        // Missing, only a tag, another tag, constructed, repeated.
        Vec::new(),
        vec![tag],
        der(tag ^ 1, content),
        der(tag | 0x20, &valid),
        valid.repeat(2),
        // Extra bytes inside and after it.
        der(tag, &[&[0, 0], content].concat()),
        der(tag, &[content, &[5, 0]].concat()),
        [valid.as_slice(), &[0, 0]].concat(),
    ]
}

/// EMSA-PKCS1-v1_5 (RFC 8017 section 9.2).
fn pkcs1_pad(digest_info: &[u8]) -> Vec<u8> {
    [&[0, 1], vec![0xff; RsaKey::LEN_BYTES - 3 - digest_info.len()].as_slice(), &[0], digest_info].concat()
}

#[test]
fn malformed_pkcs1_padding_and_digest_info_are_rejected() {
    const SEQUENCE: u8 = 0x30;
    const OID: u8 = 6;
    const NULL: u8 = 5;
    const OCTETS: u8 = 4;
    const SHA256_OID: [u8; 9] = [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1];
    // given a DigestInfo, element by element
    let fixture = Fixture::new(Algorithm::RS256);
    let hash = digest::digest(&SHA256, fixture.input.as_bytes());
    let oid = der(OID, &SHA256_OID);
    let null = der(NULL, &[]);
    let octets = der(OCTETS, hash.as_ref());
    let identifier = [oid.as_slice(), &null].concat();
    let info = |oid: &[u8], null: &[u8], octets: &[u8]| {
        der(SEQUENCE, &[der(SEQUENCE, &[oid, null].concat()).as_slice(), octets].concat())
    };
    let valid = info(&oid, &null, &octets);
    assert_eq!(RSA.sign_padded(&pkcs1_pad(&valid)), fixture.signature);

    // when one element is malformed or has another value
    let mut infos = malformed_der(SEQUENCE, &valid[2..]);
    let identifiers = malformed_der(SEQUENCE, &identifier).into_iter();
    infos.extend(identifiers.map(|bad| der(SEQUENCE, &[bad, octets.clone()].concat())));
    infos.extend(malformed_der(OID, &SHA256_OID).iter().map(|bad| info(bad, &null, &octets)));
    infos.extend(malformed_der(NULL, &[]).iter().map(|bad| info(&oid, bad, &octets)));
    infos.extend(malformed_der(OCTETS, hash.as_ref()).iter().map(|bad| info(&oid, &null, bad)));
    infos.push(info(&der(OID, &[&SHA256_OID[..8], &[2]].concat()), &null, &octets));
    infos.push(info(&der(OID, &[&SHA256_OID[..8], &[0x80, 1]].concat()), &null, &octets));
    infos.push(info(&oid, &null, &der(OCTETS, &hash.as_ref()[..31])));
    infos.push(hash.as_ref().to_vec());
    let mut messages: Vec<Vec<u8>> = infos.iter().map(|info| pkcs1_pad(info)).collect();
    // or the padding is short and followed by garbage, or has a wrong block type, filler, separator or hash
    let mut short = [&[0, 1], &[0xff; 8][..], &[0], &valid].concat();
    short.resize(RsaKey::LEN_BYTES, 0xaa);
    messages.push(short);
    for at in [0, 1, 2, 100, RsaKey::LEN_BYTES - valid.len() - 1, RsaKey::LEN_BYTES - 1] {
        let mut message = pkcs1_pad(&valid);
        message[at] ^= 3;
        messages.push(message);
    }

    // then
    messages.iter().for_each(|message| fixture.assert_rejects_signature(&RSA.sign_padded(message)));
}

/// The inputs of EMSA-PSS (RFC 8017 section 9.1.1).
#[derive(Clone)]
struct Pss {
    hash: &'static digest::Algorithm,
    mask_hash: &'static digest::Algorithm,
    message_hash: Vec<u8>,
    prefix: [u8; 8],
    salt: Vec<u8>,
    filler: u8,
    separator: u8,
    trailer: u8,
}

impl Pss {
    fn new(hash: &'static digest::Algorithm, message: &str) -> Self {
        Self {
            hash,
            mask_hash: hash,
            message_hash: digest::digest(hash, message.as_bytes()).as_ref().to_vec(),
            prefix: [0; 8],
            salt: vec![0x5a; hash.output_len()],
            filler: 0,
            separator: 1,
            trailer: 0xbc,
        }
    }

    fn encode(&self) -> Vec<u8> {
        let seed = digest::digest(self.hash, &[&self.prefix[..], &self.message_hash, &self.salt].concat());
        let seed = seed.as_ref();
        let mut block = vec![self.filler; RsaKey::LEN_BYTES - seed.len() - self.salt.len() - 2];
        block.push(self.separator);
        block.extend(&self.salt);
        let mask = (0_u32..).flat_map(|counter| {
            digest::digest(self.mask_hash, &[seed, &counter.to_be_bytes()].concat()).as_ref().to_vec()
        });
        block.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
        block[0] &= 0x7f;
        [block.as_slice(), seed, &[self.trailer]].concat()
    }
}

#[test]
fn malformed_pss_encodings_are_rejected() {
    let changes: [fn(&mut Pss); 10] = [
        |pss| pss.salt.clear(),
        |pss| pss.salt.truncate(20),
        |pss| pss.salt.push(0),
        |pss| pss.message_hash[0] ^= 1,
        |pss| pss.prefix[7] = 1,
        |pss| pss.filler = 0xff,
        |pss| pss.separator = 0,
        |pss| pss.separator = 2,
        |pss| pss.trailer = 0xcc,
        |pss| pss.mask_hash = &digest::SHA1_FOR_LEGACY_USE_ONLY,
    ];

    for (algorithm, hash) in
        [(Algorithm::PS256, &SHA256), (Algorithm::PS384, &SHA384), (Algorithm::PS512, &SHA512)]
    {
        // given an encoding that is accepted
        let fixture = Fixture::new(algorithm);
        let valid = Pss::new(hash, &fixture.input);
        assert!(fixture.accepts_signature(&RSA.sign_padded(&valid.encode())), "{algorithm:?}");

        // when one part changes, then the signature is rejected
        for change in changes {
            let mut pss = valid.clone();
            change(&mut pss);
            fixture.assert_rejects_signature(&RSA.sign_padded(&pss.encode()));
        }

        // The top bit, the masked salt and the hash.
        for at in [0, RsaKey::LEN_BYTES - hash.output_len() - 2, RsaKey::LEN_BYTES - 2] {
            let mut encoded = valid.encode();
            encoded[at] ^= 0x80;
            fixture.assert_rejects_signature(&RSA.sign_padded(&encoded));
        }
    }
}

fn hex(digits: &str) -> BigUint {
    BigUint::parse_bytes(digits.as_bytes(), 16).expect("hexadecimal")
}

#[test]
fn ecdsa_scalars_that_are_trivial_not_reduced_or_in_der_are_rejected() {
    let p256_order = hex("ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551");
    let p384_order = hex(&format!("{}c7634d81f4372ddf581a0db248b0a77aecec196accc52973", "f".repeat(48)));
    for (algorithm, order) in [(Algorithm::ES256, p256_order), (Algorithm::ES384, p384_order)] {
        let fixture = Fixture::new(algorithm);
        let len = fixture.signature.len() / 2;
        let r = BigUint::from_bytes_be(&fixture.signature[..len]);
        let s = BigUint::from_bytes_be(&fixture.signature[len..]);
        let join = |r: &BigUint, s: &BigUint, len: usize| [big_endian(r, len), big_endian(s, len)].concat();
        // The mirrored signature is valid in ECDSA, which confirms the order.
        assert!(fixture.accepts_signature(&join(&r, &(&order - &s), len)));

        let edges = [BigUint::ZERO, BigUint::from(1_u8), &order - 1_u8, order.clone()];
        for edge in &edges {
            edges.iter().for_each(|other| fixture.assert_rejects_signature(&join(edge, other, len)));
            fixture.assert_rejects_signature(&join(edge, &s, len));
            fixture.assert_rejects_signature(&join(&r, edge, len));
        }
        let overflow = BigUint::from(1_u8) << (8 * len);
        for added in [&BigUint::ZERO, &order, &overflow] {
            fixture.assert_rejects_signature(&join(&(&r + added), &s, len + 1));
            fixture.assert_rejects_signature(&join(&r, &(&s + added), len + 1));
        }
        fixture.assert_rejects_signature(&join(&s, &r, len));
        let integer = |number: &BigUint| der(2, &big_endian(number, number.bits() as usize / 8 + 1));
        fixture.assert_rejects_signature(&der(0x30, &[integer(&r), integer(&s)].concat()));
    }
}

#[test]
fn an_ed25519_scalar_that_is_zero_or_not_reduced_is_rejected() {
    let order = (BigUint::from(1_u8) << 252_u32) + hex("14def9dea2f79cd65812631a5cf5d3ed");
    let fixture = Fixture::new(Algorithm::EdDSA);
    let (point, scalar) = fixture.signature.split_at(32);
    let not_reduced = (BigUint::from_bytes_le(scalar) + order).to_bytes_le();
    fixture.assert_rejects_signature(&[point, &not_reduced].concat());
    fixture.assert_rejects_signature(&[point, &[0; 32]].concat());
    fixture.assert_rejects_signature(&[0; 64]);
}
