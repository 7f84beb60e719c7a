//! `quorumgate pki`: the cluster's certificate authority, and an mTLS certificate for each node.
//!
//! Any holder of a certificate from this CA can act as the node that it names, so `ca.key` must not be stored
//! on a node. Each certificate has a new key. All non-voters share one certificate, with a reserved DNS name.

mod hosts;
mod secret;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::slice;
use std::time::{Duration, SystemTime};

use config::ids::NodeName;
use gateway_io::note;
use gateway_io::os::owner;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use serde::Serialize;

use super::print::{self, Format};
use crate::command::error::CommandError;
const DAY: Duration = Duration::from_hours(24);
/// How long the CA is valid.
pub const CA_DAYS: u32 = 3652;
/// How long a node's certificate is valid.
pub const NODE_DAYS: u32 = 730;
/// Each further node's certificate is valid this much longer, so that a missed renewal stops one node first.
const STAGGER_DAYS: u32 = 7;
/// The expiry dates repeat after as many nodes as a cluster can have voters.
const STAGGER_NODES: usize = 5;
/// Certificates are backdated by this much, for nodes whose clocks are behind.
const BACKDATED: Duration = DAY;

/// In a list of nodes, and in file names, this stands for the certificate of all non-voters.
const NON_VOTER_FILES: &str = "non-voter";

const MODE_PUBLIC: u32 = 0o644;
const MODE_SECRET: u32 = 0o600;

#[derive(Debug, clap::Args)]
pub(super) struct Pki {
    /// The output directory. If it contains a CA, that CA signs the certificates.
    #[arg(long, default_value = "pki", value_name = "DIR")]
    out: PathBuf,
    /// Replace the nodes' existing certificates and keys. Without this flag, nothing is overwritten.
    #[arg(long)]
    renew: bool,
    /// Skip nodes that already have a certificate and key.
    #[arg(long, conflicts_with = "renew")]
    skip_existing: bool,
    /// Also issue the certificate that all non-voters share, as non-voter.pem and non-voter.key.
    #[arg(long)]
    non_voter: bool,
    /// Print a Kubernetes Secret of this name, with one new certificate for all the nodes. Only the CA is
    /// kept in the directory.
    #[arg(
        long,
        value_name = "NAME",
        value_parser = secret::parse_name,
        conflicts_with_all = ["renew", "skip_existing"]
    )]
    secret: Option<String>,
    /// Write a folder for each of these DNS names or IP addresses, with the host's node file and certificate.
    /// NODE=HOST also sets the name of its node.
    #[arg(long, num_args = 1.., value_delimiter = ',', value_name = "HOST", value_parser = hosts::parse)]
    #[arg(conflicts_with_all = ["nodes", "non_voter", "secret"])]
    hosts: Vec<hosts::Host>,
    /// Node names, as in the node configurations.
    #[arg(
        required_unless_present_any = ["non_voter", "hosts"],
        value_name = "NODE",
        value_parser = super::node_name
    )]
    nodes: Vec<NodeName>,
}

impl Pki {
    pub(super) fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Self { out, mut nodes, .. } = self;
        if self.non_voter {
            nodes.push(NodeName::parse(NON_VOTER_FILES).expect("a valid name"));
        }

        if let Some(name) = &self.secret {
            let secret = secret::issue(name, &out, &nodes).map_err(CommandError::io("issue certificates"))?;
            print::result(format, &secret, &format!("{secret:#}\n"))?;
            return Ok(ExitCode::SUCCESS);
        }

        if self.skip_existing {
            nodes.retain(|node| !has(&out, node));
        }
        let written = match self.hosts.as_slice() {
            [] if self.renew => renew(&out, &nodes),
            [] => write_pki(&out, &nodes),
            listed if self.renew => hosts::renew(&out, listed),
            listed => hosts::create(&out, listed, self.skip_existing),
        };
        let written = written.map_err(CommandError::io("issue certificates"))?;

        let files: Vec<String> = written.files.iter().map(|file| file.display().to_string()).collect();
        let text: String = files.iter().map(|file| format!("{file}\n")).collect();
        print::result(format, &FileList { files }, &text)?;
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(Serialize)]
struct FileList {
    files: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedFiles {
    /// Includes `ca.pem` and `ca.key` only if they were created.
    pub files: Vec<PathBuf>,
}

/// Writes `NAME.pem` and `NAME.key` for each node into `dir`, signed by the CA in `ca.pem` and `ca.key`,
/// which are created if both are missing. Everything is checked before anything is written.
///
/// # Errors
/// `AlreadyExists` if a node's file exists; nothing is overwritten. `InvalidInput` if one of the CA's files
/// is missing, or a node name is `ca` or not a valid DNS name. Otherwise, file system errors.
pub fn write_pki(dir: &Path, nodes: &[NodeName]) -> io::Result<IssuedFiles> {
    check(nodes)?;
    if let Some(path) = nodes.iter().flat_map(|node| paths(dir, node)).find(|path| path.exists()) {
        let text = format!("{} exists. Replace it with `--renew`, or remove it first.", path.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
    }
    let (ca, mut files) = open_ca(dir)?;
    for (position, node) in nodes.iter().enumerate() {
        files.extend(issue(dir, node, None, position, &ca, write_new)?);
    }
    Ok(IssuedFiles { files })
}

/// Whether `dir` contains the node's certificate and key.
pub fn has(dir: &Path, node: &NodeName) -> bool {
    paths(dir, node).iter().all(|path| path.exists())
}

/// Replaces `NAME.pem` and `NAME.key` of each node in `dir`, signed by the existing CA. Each file is replaced
/// atomically. Between the two replacements, certificate and key do not match; a running node ignores them
/// until they do.
///
/// # Errors
/// `NotFound` if there is no CA, or a node has no certificate; nothing is written in that case. Otherwise as
/// [`write_pki`].
pub fn renew(dir: &Path, nodes: &[NodeName]) -> io::Result<IssuedFiles> {
    check(nodes)?;
    let ca = existing_ca(dir)?;
    if let Some(node) = nodes.iter().find(|node| !paths(dir, node)[0].exists()) {
        let text = format!(
            "{} has no {node}.pem to renew. Omit `--renew` to create it, or use `--hosts` for a host's \
             folder.",
            dir.display()
        );
        return Err(io::Error::new(io::ErrorKind::NotFound, text));
    }
    let mut files = Vec::new();
    for node in nodes {
        files.extend(issue(dir, node, None, position_in(dir, node)?, &ca, replace)?);
    }
    Ok(IssuedFiles { files })
}

/// The position of `node` among the nodes in `dir`, which is the same if they are renewed one by one.
fn position_in(dir: &Path, node: &NodeName) -> io::Result<usize> {
    let mut position = 0;
    for entry in fs::read_dir(dir)? {
        let file = entry?.file_name();
        let name = file.to_str().and_then(|file| file.strip_suffix(".pem"));
        position += usize::from(name.is_some_and(|name| name != "ca" && name < node.as_str()));
    }
    Ok(position)
}

/// Makes a certificate and a key for the node at `position` in its cluster, and stores them with `write`.
/// The certificate is also valid for `address`.
fn issue(
    dir: &Path,
    node: &NodeName,
    address: Option<&str>,
    position: usize,
    ca: &Issuer<'_, KeyPair>,
    write: fn(&Path, &[u8], u32) -> io::Result<()>,
) -> io::Result<[PathBuf; 2]> {
    let days = NODE_DAYS + STAGGER_DAYS * (position % STAGGER_NODES) as u32;
    let (certificate, key) =
        make_certificate(slice::from_ref(node), address, days, ca).map_err(generation_failed)?;

    let [certificate_path, key_path] = paths(dir, node);
    write(&key_path, key.as_bytes(), MODE_SECRET)?;
    write(&certificate_path, certificate.as_bytes(), MODE_PUBLIC)?;
    Ok([certificate_path, key_path])
}

fn check(nodes: &[NodeName]) -> io::Result<()> {
    let invalid = |text: String| Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    for (at, node) in nodes.iter().enumerate() {
        if node.as_str() == "ca" {
            return invalid("a node named \"ca\" would overwrite the CA. Choose another name.".into());
        }
        if nodes[..at].contains(node) {
            return invalid(format!("node {node} is listed twice"));
        }
        if !is_dns_name(node.as_str()) {
            return invalid(format!(
                "node name {node} is not a DNS name, so it cannot appear in a certificate. Labels must have \
                 1 to 63 characters and must not start or end with '-', and the last label must not be a \
                 number. For IP addresses, use `--hosts`."
            ));
        }
    }
    Ok(())
}

/// The rule that nodes apply: labels of letters, digits, '-' and '_', of which the last is not a number.
fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let last = name.rsplit('.').next().unwrap_or_default();
    name.split('.').all(is_label) && !last.bytes().all(|byte| byte.is_ascii_digit())
}

fn paths(dir: &Path, node: &NodeName) -> [PathBuf; 2] {
    [dir.join(format!("{node}.pem")), dir.join(format!("{node}.key"))]
}

/// Reads the CA in `dir`, or creates one. Also returns the files that it has created.
fn open_ca(dir: &Path) -> io::Result<(Issuer<'static, KeyPair>, Vec<PathBuf>)> {
    let made_dir = owner::create_dir_all(dir);
    made_dir.map_err(|error| io::Error::new(error.kind(), format!("creating {}: {error}", dir.display())))?;
    if let Some(ca) = read_ca(dir)? {
        return Ok((ca, Vec::new()));
    }
    let (certificate, key) = make_ca().map_err(generation_failed)?;
    write_new(&dir.join("ca.key"), key.as_bytes(), MODE_SECRET)?;
    write_new(&dir.join("ca.pem"), certificate.as_bytes(), MODE_PUBLIC)?;
    Ok((issuer(&certificate, &key)?, vec![dir.join("ca.pem"), dir.join("ca.key")]))
}

fn existing_ca(dir: &Path) -> io::Result<Issuer<'static, KeyPair>> {
    read_ca(dir)?.ok_or_else(|| {
        let text = format!("{} has no ca.pem and ca.key to sign with", dir.display());
        io::Error::new(io::ErrorKind::NotFound, text)
    })
}

fn read_ca(dir: &Path) -> io::Result<Option<Issuer<'static, KeyPair>>> {
    let read = |name: &str| match gateway_io::bounded_read::string(dir.join(name)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", dir.join(name).display()))),
    };
    match (read("ca.pem")?, read("ca.key")?) {
        (Some(certificate), Some(key)) => issuer(&certificate, &key).map(Some),
        (None, None) => Ok(None),
        (certificate, _) => {
            let (has, lacks) =
                if certificate.is_some() { ("ca.pem", "ca.key") } else { ("ca.key", "ca.pem") };
            let text = format!(
                "{} has {has} but no {lacks}. Restore that file, or use an empty directory.",
                dir.display()
            );
            Err(io::Error::new(io::ErrorKind::InvalidInput, text))
        }
    }
}

fn issuer(certificate: &str, key: &str) -> io::Result<Issuer<'static, KeyPair>> {
    let unusable = |file: &str, error: &dyn std::error::Error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{file} is invalid: {error}"))
    };
    let key = config::encoding::private_key_pem(key.as_bytes()).map_err(|e| unusable("ca.key", &e))?;
    let key = KeyPair::from_pem(&key).map_err(|e| unusable("ca.key", &e))?;
    Issuer::from_ca_cert_pem(certificate, key).map_err(|e| unusable("ca.pem", &e))
}

fn generation_failed(error: rcgen::Error) -> io::Error {
    io::Error::other(format!("generating a certificate: {error}"))
}

/// Certificate and key as PEM.
fn make_ca() -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "quorumgate cluster CA");
    // It may sign certificates for nodes, but not for other CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, CA_DAYS);
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// A certificate that is valid for each of `nodes` and for `address`, and its key, as PEM.
fn make_certificate(
    nodes: &[NodeName],
    address: Option<&str>,
    days: u32,
    ca: &Issuer<'_, KeyPair>,
) -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let dns_name = |node: &NodeName| match node.as_str() {
        NON_VOTER_FILES => NodeName::NON_VOTER_CERTIFICATE.to_owned(),
        name => name.to_owned(),
    };
    let names: Vec<String> = nodes.iter().map(dns_name).chain(address.map(str::to_owned)).collect();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, nodes.first().map_or_default(dns_name));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Every node is both a client and a server.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, days);
    Ok((params.signed_by(&key, ca)?.pem(), key.serialize_pem()))
}

fn set_validity(params: &mut CertificateParams, days: u32) {
    #[expect(clippy::disallowed_methods, reason = "a CLI command does not run in a node's World")]
    let begin = SystemTime::now() - BACKDATED;
    params.not_before = begin.into();
    params.not_after = (begin + BACKDATED + DAY * days).into();
}

/// Writes a file that must not exist, and makes it durable.
fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    create_file(path, bytes, mode).map(drop)
}

fn create_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<File> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let mut file =
        owner::open(OpenOptions::new().write(true).create_new(true).mode(mode), path).map_err(named)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(named)?;
    Ok(file)
}

/// Replaces a file atomically, through a temporary file. It keeps its owner, group and mode, so that the node
/// can still read it.
fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    // Left by a renewal that was interrupted.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = create_file(&temporary, bytes, mode)?;

    if let Ok(old) = fs::metadata(path) {
        let uid = old.uid();
        let gid = old.gid();
        let kept = fchown(&file, Some(uid), Some(gid)).and_then(|()| file.set_permissions(old.permissions()));
        if let Err(error) = kept {
            let path = path.display();
            note!("warning: cannot keep the owner of {path}: {error}. Run `sudo chown {uid}:{gid} {path}`.");
        }
    }
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::PermissionsExt;

    use cluster::tls::{Pem, Tls};

    use super::*;

    fn names(texts: &[&str]) -> Vec<NodeName> {
        texts.iter().map(|text| NodeName::parse(text).expect("valid")).collect()
    }

    fn usable(dir: &Path, name: &str) -> Result<Tls, cluster::tls::TlsError> {
        let read = |file: &str| fs::read(dir.join(file)).expect("written");
        let certificate = read(&format!("{name}.pem"));
        let key = read(&format!("{name}.key"));
        let pem = Pem { ca: read("ca.pem"), certificate, key };
        Tls::mutual(gateway_io::os::real().clock, &names(&[name])[0], &pem)
    }

    #[test]
    fn a_node_added_later_is_signed_by_the_same_ca() {
        // given an empty folder
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path().join("pki");

        // when certificates are issued for two nodes, and later for a third
        let first = write_pki(&dir, &names(&["node-1", "node-2"])).expect("written");
        let ca = fs::read(dir.join("ca.pem")).expect("written");
        let later = write_pki(&dir, &names(&["node-3"])).expect("written");

        // then all are valid, the CA is unchanged, and only the owner can read the keys
        for name in ["node-1", "node-2", "node-3"] {
            usable(&dir, name).expect("usable");
        }
        assert_eq!((first.files.len(), later.files.len()), (6, 2));
        assert_eq!(fs::read(dir.join("ca.pem")).expect("still there"), ca);
        let modes: BTreeMap<&str, u32> = ["ca.pem", "ca.key", "node-3.pem", "node-3.key"]
            .map(|file| (file, fs::metadata(dir.join(file)).expect("written").permissions().mode() & 0o777))
            .into();
        assert_eq!(modes["ca.key"], MODE_SECRET);
        assert_eq!(modes["node-3.key"], MODE_SECRET);

        // and nothing is overwritten
        let again = write_pki(&dir, &names(&["node-4", "node-3"])).expect_err("it exists");
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        assert!(again.to_string().contains("node-3.pem exists"), "{again}");
        assert!(!dir.join("node-4.pem").exists(), "checked before anything is written");
    }

    #[test]
    fn a_renewed_node_has_a_new_certificate_and_key_of_the_same_ca() {
        // given two nodes with certificates
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        write_pki(dir, &names(&["node-1", "node-2"])).expect("written");
        let read = |file: &str| fs::read(dir.join(file)).expect("it is there");
        let before = ["ca.pem", "node-1.pem", "node-1.key", "node-2.pem"].map(read);
        fs::write(dir.join("node-1.key.new"), "left by an interrupted renewal").expect("written");

        // when one is renewed
        let written = renew(dir, &names(&["node-1"])).expect("renewed");

        // then its files are new and can be used, and nothing else was touched
        let after = ["ca.pem", "node-1.pem", "node-1.key", "node-2.pem"].map(read);
        let same: Vec<bool> = before.iter().zip(&after).map(|(before, after)| before == after).collect();
        assert_eq!(same, [true, false, false, true]);
        assert_eq!(written.files, [dir.join("node-1.pem"), dir.join("node-1.key")]);
        let tls = usable(dir, "node-1").expect("usable");
        tls.check_own().expect("signed by the CA that is there");
        let mode = fs::metadata(dir.join("node-1.key")).expect("written").permissions().mode();
        assert_eq!(mode & 0o777, MODE_SECRET);
        assert!(!dir.join("node-1.key.new").exists());

        // and a node without a certificate has nothing to renew
        let message = renew(dir, &names(&["node-2", "node-3"])).expect_err("no node-3").to_string();
        assert!(message.contains("has no node-3.pem to renew"), "{message}");
        assert_eq!(read("node-2.pem"), before[3], "checked before anything is written");
    }

    #[test]
    fn a_renewal_keeps_the_mode_and_spreads_the_expiry_dates() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        write_pki(dir, &names(&["a", "b"])).expect("written");
        fs::set_permissions(dir.join("a.key"), fs::Permissions::from_mode(0o640)).expect("our file");

        renew(dir, &names(&["a", "b"])).expect("renewed");

        assert_eq!(fs::metadata(dir.join("a.key")).expect("written").mode() & 0o777, 0o640);
        let [a, b] = ["a", "b"].map(|name| usable(dir, name).expect("usable").expires().expect("TLS").0);
        assert!(Duration::from_millis(b - a) > DAY * 6);
    }

    #[test]
    fn the_certificate_of_non_voters_has_only_the_reserved_name() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        write_pki(dir.path(), &names(&[NON_VOTER_FILES])).expect("written");
        let message = usable(dir.path(), NON_VOTER_FILES).expect_err("no voter can use it").to_string();
        assert!(message.contains(NodeName::NON_VOTER_CERTIFICATE), "{message}");
    }

    #[test]
    fn an_incomplete_ca_and_invalid_names_are_errors() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let message =
            |texts: &[&str]| write_pki(dir.path(), &names(texts)).expect_err("impossible").to_string();
        assert!(message(&["ca"]).contains("would overwrite the CA"));
        assert!(message(&["a", "a"]).contains("node a is listed twice"));
        assert!(message(&["10.0.0.1"]).contains("not a DNS name"));
        assert!(message(&["a..b"]).contains("not a DNS name"));
        fs::write(dir.path().join("ca.pem"), "x").expect("written");
        assert!(message(&["a"]).contains("has ca.pem but no ca.key"));
    }
}
