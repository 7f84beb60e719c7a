//! `quorumgate certificate`: adds, lists, removes and renews the TLS certificates that the cluster stores.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::Call;
use api::certificates::{
    CertificateChanged, CertificateInfo, CertificateList, CertificateQuery, DELETE_CERTIFICATE,
    LIST_CERTIFICATES, PUT_CERTIFICATE, PutCertificateRequest, RENEW_CERTIFICATE, RenewCertificateRequest,
};
use clap::Subcommand;
use config::encoding::normalize_pem;

use super::client::{self, AdminArgs, READ_TIMEOUT, print_reply, print_value, report_unconfirmed};
use super::error::CommandError;
use super::print::{self, Format};
use super::usage::print_warnings;

#[derive(Debug, clap::Args)]
pub struct Certificate {
    #[command(subcommand)]
    command: CertificateCommand,
}

#[derive(Debug, Subcommand)]
enum CertificateCommand {
    /// Serve a certificate on every node, replacing the one with this name.
    Add {
        /// Identifies the certificate in lists and alerts.
        name: String,
        /// PEM file of the certificate, followed by intermediate certificates.
        #[arg(long, value_name = "FILE")]
        certificate: PathBuf,
        /// PEM file of its private key.
        // Otherwise the parser would print PEM text as an unknown flag.
        #[arg(long, value_name = "FILE", allow_hyphen_values = true)]
        key: PathBuf,
        /// Also serve it to clients whose server name matches no certificate.
        #[arg(long)]
        default: bool,
        /// Serve it only where the configuration's `listeners` name it.
        #[arg(long, conflicts_with = "default")]
        listeners_only: bool,
        /// Replace a working certificate even if the new one has a missing or expired intermediate, or leaves a
        /// route's host without a certificate.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List certificates and the progress of ACME orders.
    List {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove a certificate from every node.
    Remove {
        /// The name of the certificate.
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Order a certificate with a new key now, or retry a failed order.
    Renew {
        /// One of `acme.hosts`.
        host: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

impl Certificate {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.command {
            CertificateCommand::Add { name, certificate, key, default, listeners_only, force, admin } => {
                let request = PutCertificateRequest {
                    chain: read(&certificate)?,
                    key: read(&key)?,
                    default,
                    listeners_only,
                    force,
                };
                change(admin, &PUT_CERTIFICATE.with_body(&request).path(&name), "Stored", format).await
            }
            CertificateCommand::List { admin } => list(admin, format).await,
            CertificateCommand::Remove { name, admin } => {
                change(admin, &DELETE_CERTIFICATE.call().path(&name), "Removed", format).await
            }
            CertificateCommand::Renew { host, admin } => {
                let call = RENEW_CERTIFICATE.with_body(&RenewCertificateRequest {}).path(&host);
                change(admin, &call, "Scheduled the order of", format).await
            }
        }
    }
}

fn read(path: &Path) -> Result<String, CommandError> {
    let name = path.to_string_lossy();
    let name = if name.contains("-----BEGIN") {
        "the PEM text that was given instead of a file name"
    } else {
        &name
    };
    let bytes = gateway_io::bounded_read::bytes(path).map_err(CommandError::io(format!("read {name}")))?;
    Ok(normalize_pem(&bytes))
}

async fn change(
    admin: AdminArgs,
    call: &Call<CertificateChanged>,
    verb: &str,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let reply = admin.change(call).await?;
    print_reply(format, &reply, |CertificateChanged { certificate, .. }| {
        format!("{verb} certificate {} for {}.\n", certificate.name, served_for(certificate, ", "))
    })?;
    print_warnings(&reply.value.warnings);
    Ok(report_unconfirmed(
        &reply.value.unconfirmed,
        "Until it reconnects, it serves its previous certificates.",
    ))
}

async fn list(admin: AdminArgs, format: Format) -> Result<ExitCode, CommandError> {
    let mut all = CertificateList { certificates: Vec::new(), is_more: true };
    while all.is_more {
        let query =
            CertificateQuery { after: all.certificates.last().map(|last| last.name.clone()), limit: None };
        let page =
            client::send(admin.address, &LIST_CERTIFICATES.with_query(&query), READ_TIMEOUT).await?.value;
        all.is_more = page.is_more && !page.certificates.is_empty();
        all.certificates.extend(page.certificates);
    }
    print_value(format, &all, |all| match all.certificates.as_slice() {
        [] => "No stored certificates. Add one with `quorumgate certificate add`, or configure `acme`.\n"
            .to_owned(),
        certificates => certificates.iter().map(describe).collect(),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn served_for(certificate: &CertificateInfo, separator: &str) -> String {
    if certificate.hosts.is_empty() { "listeners only".to_owned() } else { certificate.hosts.join(separator) }
}

fn describe(certificate: &CertificateInfo) -> String {
    let hosts = served_for(certificate, ",");
    let mut text = format!("{}  {hosts}  ", certificate.name);
    text += &match certificate.fingerprint.as_ref().zip(certificate.expires_ms) {
        Some((fingerprint, expires)) => format!("sha256 {fingerprint:.16}  expires {}", print::date(expires)),
        None => "not issued yet".to_owned(),
    };
    if let Some(issuer) = &certificate.issuer {
        text += &format!("  issuer {issuer:?}  {}", standing(certificate));
    }
    if let Some(acme) = &certificate.acme {
        text += &acme
            .next_attempt_ms
            .map_or("  ordering".to_owned(), |at| format!("  next order {}", print::date(at)));
        text.extend(acme.error.iter().map(|error| format!("\n  last error: {error}")));
    }
    for (host, other) in &certificate.superseded_by {
        text += &format!("\n  clients of {host} get {other}");
    }
    text + "\n"
}

fn standing(certificate: &CertificateInfo) -> String {
    let served = match certificate.superseded_by.len() {
        0 if certificate.hosts.is_empty() => "served where a listener names it",
        0 => "served",
        count if count < certificate.hosts.len() => "served for some hosts",
        _ => "not served",
    };
    if certificate.is_retired { format!("{served}, retired") } else { served.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_place_of_its_file_name_is_not_printed() {
        let error = read(Path::new("-----BEGIN PRIVATE KEY-----\nhush")).expect_err("no file").to_string();
        assert!(error.contains("instead of a file name") && !error.contains("hush"), "{error}");
    }
}
