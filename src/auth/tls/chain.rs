//! Finds certificate chains that clients will reject. Pure.
//!
//! The roots that clients trust are unknown, so only the step from the server's certificate to its issuer is
//! checked. Later certificates may be cross-signatures that clients skip, and the order is free (RFC 8446,
//! section 4.4.2).

use config::encoding::normalize_pem;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use world::UnixMs;
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Error};

use super::{Pem, unix_ms};

/// The policies of the CA/Browser Forum. Their roots never sign a server's certificate directly.
const PUBLIC_POLICY_PREFIX: &str = "2.23.140.1.";

/// Each variant has the name of the CA that issued the server's certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainDefect {
    #[error(
        "The chain lacks the intermediate certificate {0:?}, so clients will reject it. Use the CA's full \
         chain, such as fullchain.pem."
    )]
    MissingIntermediate(String),
    #[error(
        "The intermediate certificate {0:?} has expired, so clients will reject the chain. Get the current \
         one from the CA."
    )]
    ExpiredIntermediate(String),
}

/// Checks a chain in DER. `previous` is the chain that it replaces, which can show that the issuer is not a
/// root.
pub fn defect<'a>(
    chain: impl IntoIterator<Item = &'a [u8]>,
    previous: impl IntoIterator<Item = &'a [u8]>,
    now: UnixMs,
) -> Option<ChainDefect> {
    let chain: Vec<_> = chain.into_iter().filter_map(parse).collect();
    let (leaf, others) = chain.split_first()?;
    if is_self_issued(leaf) {
        return None;
    }

    let issuers: Vec<_> = others.iter().filter(|other| has_signed(other, leaf)).collect();
    if !issuers.is_empty() {
        // Clients use their own copy of a root.
        let is_expired =
            issuers.iter().all(|it| !is_self_issued(it) && unix_ms(it.validity().not_after) < now);
        return is_expired.then(|| ChainDefect::ExpiredIntermediate(leaf.issuer().to_string()));
    }

    // A certificate alone is complete if a private root has signed it.
    let needs_intermediate = others.iter().any(|other| other != leaf)
        || is_public(leaf)
        || previous.into_iter().filter_map(parse).any(|it| !is_self_issued(&it) && has_signed(&it, leaf));
    needs_intermediate.then(|| ChainDefect::MissingIntermediate(leaf.issuer().to_string()))
}

/// Checks the chain of a certificate file. `previous` has the files that a reload replaces.
pub(super) fn file_defect(
    chain: &[CertificateDer<'_>],
    previous: Option<&Pem>,
    now: UnixMs,
) -> Option<ChainDefect> {
    let mut known: Vec<CertificateDer<'static>> = Vec::new();
    for [certificate, _] in previous.into_iter().flat_map(|pem| &pem.certificates) {
        known.extend(
            CertificateDer::pem_slice_iter(normalize_pem(certificate).as_bytes()).map_while(Result::ok),
        );
    }
    defect(chain.iter().map(|der| &der[..]), known.iter().map(|der| &der[..]), now)
}

/// The issuer of a certificate in DER, such as `C=US, O=Let's Encrypt, CN=R11`.
pub fn issuer(der: &[u8]) -> Option<String> {
    Some(parse(der)?.issuer().to_string())
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    Some(x509_parser::parse_x509_certificate(der).ok()?.1)
}

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject() == certificate.issuer()
}

/// With an algorithm that the library does not know, the name decides.
fn has_signed(issuer: &X509Certificate<'_>, leaf: &X509Certificate<'_>) -> bool {
    issuer.subject().to_string() == leaf.issuer().to_string()
        && leaf.verify_signature(Some(issuer.public_key())) != Err(X509Error::SignatureVerificationError)
}

fn is_public(leaf: &X509Certificate<'_>) -> bool {
    leaf.extensions().iter().any(|extension| match extension.parsed_extension() {
        ParsedExtension::CertificatePolicies(policies) => {
            policies.iter().any(|policy| policy.policy_id.to_id_string().starts_with(PUBLIC_POLICY_PREFIX))
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CertifiedIssuer, CustomExtension, DnType, KeyPair};

    use super::*;

    type Issued = CertifiedIssuer<'static, KeyPair>;

    fn issue(name: &str, issuer: Option<&Issued>, edit: fn(&mut CertificateParams)) -> Issued {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        edit(&mut params);
        let key = KeyPair::generate().expect("a key");
        match issuer {
            Some(issuer) => Issued::signed_by(params, key, issuer).expect("signed"),
            None => Issued::self_signed(params, key).expect("signed"),
        }
    }

    fn check(chain: &[&Issued], previous: &[&Issued]) -> Option<ChainDefect> {
        let [chain, previous] = [chain, previous].map(|all| all.iter().map(|it| &it.der()[..]));
        defect(chain, previous, UnixMs(1_700_000_000_000))
    }

    #[test]
    fn the_previous_file_shows_that_a_private_intermediate_is_missing() {
        let root = issue("root", None, |_| ());
        let middle = issue("middle", Some(&root), |_| ());
        let leaf = issue("leaf", Some(&middle), |_| ());
        let full_chain = [leaf.pem(), middle.pem()].concat().into_bytes();
        let previous = Pem { certificates: vec![[full_chain, Vec::new()]], client_ca: None };

        let alone = std::slice::from_ref(leaf.der());
        assert_eq!(file_defect(alone, None, UnixMs(0)), None);
        assert_eq!(
            file_defect(alone, Some(&previous), UnixMs(0)),
            Some(ChainDefect::MissingIntermediate("CN=middle".to_owned()))
        );
    }

    #[test]
    fn only_chains_that_clients_reject_have_a_defect() {
        let root = issue("root", None, |_| ());
        let [middle, rekeyed] = [(); 2].map(|()| issue("middle", Some(&root), |_| ()));
        let expired = issue("old", Some(&root), |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
        let [leaf, direct, orphan] = [&middle, &root, &expired].map(|ca| issue("leaf", Some(ca), |_| ()));
        let public = issue("leaf", Some(&middle), |params| {
            let domain_validated = vec![0x30, 10, 0x30, 8, 6, 6, 0x67, 0x81, 0x0c, 1, 2, 1];
            params
                .custom_extensions
                .push(CustomExtension::from_oid_content(&[2, 5, 29, 32], domain_validated));
        });

        for chain in [&[&root][..], &[&direct], &[&leaf, &middle], &[&leaf, &root, &middle, &expired]] {
            assert_eq!(check(chain, &[&leaf, &middle, &root]), None);
        }
        let missing = Some(ChainDefect::MissingIntermediate("CN=middle".to_owned()));
        for chain in [&[&public][..], &[&leaf, &root], &[&leaf, &rekeyed]] {
            assert_eq!(check(chain, &[]), missing);
        }
        assert_eq!(check(&[&leaf], &[&public, &middle]), missing);
        assert_eq!(
            check(&[&orphan, &expired], &[]),
            Some(ChainDefect::ExpiredIntermediate("CN=old".to_owned()))
        );
    }
}
