//! The listeners for operators and load balancers: `admin` and `health`.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::listeners::{CertificateFiles, ClientCertificate, HttpsFile, TlsVersion};
use super::values::{FilePath, parse_loopback, parse_socket};
use crate::declare::section;
use crate::host::parse_one_host;
use crate::kind::{Boolean, Kind, text};
use crate::section::section;

section! {
    /// The admin API.
    pub(super) struct AdminFile {
        /// A loopback address and port. On Linux, only root, the node's user and the group `quorumgate` have
        /// full access through it.
        listen: SocketAddr = text(parse_loopback).or("127.0.0.1:9101"),
        /// A TLS listener for remote operators, who authenticate with a token or a client certificate.
        https: Option<AdminHttps> = section().optional("none"),
        /// A TLS listener for the Kubernetes controller, which becomes the only writer of the configuration.
        controller: Option<ControllerFile> = section().optional("none"),
    }
}

section! {
    /// The admin API listener for the Kubernetes controller.
    pub struct ControllerFile {
        /// The listen address.
        listen: SocketAddr = text(parse_socket).required(),
        /// PEM file of the server certificate.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of its private key.
        key: PathBuf = FilePath.required(),
        /// The controller's bearer token, of at least 32 bytes. The file may appear or change at any time.
        token_file: PathBuf = FilePath.required(),
    }
}

impl ControllerFile {
    /// The TLS settings of the listener.
    pub fn https(&self) -> HttpsFile {
        let Self { listen, certificate, key, .. } = self.clone();
        AdminHttps { listen, certificate, key, client_ca: None }.into_file()
    }
}

section! {
    /// The remote admin API listener.
    pub(super) struct AdminHttps {
        /// The listen address.
        listen: SocketAddr = text(parse_socket).required(),
        /// PEM file of the server certificate, followed by intermediate certificates.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of its private key.
        key: PathBuf = FilePath.required(),
        /// PEM file of the CAs that verify operator certificates. Operators without a certificate need a
        /// token.
        client_ca: Option<PathBuf> = FilePath.optional("client certificates are not requested"),
    }
}

impl AdminHttps {
    pub(super) fn into_file(self) -> HttpsFile {
        let Self { listen, certificate, key, client_ca } = self;
        HttpsFile {
            listen,
            certificates: vec![CertificateFiles { certificate, key }],
            strict: false,
            client_ca,
            client_certificate: ClientCertificate::Optional,
            min_version: TlsVersion::Tls12,
        }
    }
}

section! {
    /// The health check listener.
    pub struct HealthFile {
        /// The listen address.
        listen: SocketAddr = text(parse_socket).required(),
        /// Whether to serve `/metrics` and `/v1/rollout` too. They reveal the names of the voters, and the
        /// names and usage of upstreams, endpoints, routes and quotas.
        metrics: bool = Boolean.or("false"),
        /// Whether these metrics include series for the busiest tenants. This listener has no authentication.
        tenant_metrics: bool = Boolean.or("false"),
        /// A DNS name that lists the voters that pass `/readyz`, such as a headless Kubernetes Service. A
        /// node that fails closed without a quorum becomes unready while a majority of the voters is ready
        /// without it.
        ready_voters: Option<String> = text(parse_one_host).optional("a node without a quorum stays ready"),
    }
}
