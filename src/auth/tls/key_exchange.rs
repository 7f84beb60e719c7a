//! Selects the key exchange group that the client prefers.
//!
//! rustls ranks P-384 above X25519 and P-256, whichever key share the client has sent. Most clients would
//! need another round trip, for a slower curve. So each group has a configuration that offers only that one.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::{Error, NamedGroup, ServerConfig};

/// Configurations that differ only in their groups.
#[derive(Clone, Debug)]
pub(super) struct ServerConfigs(Vec<(NamedGroup, Arc<ServerConfig>)>);

impl ServerConfigs {
    pub fn new(build: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, Error>) -> Result<Self, Error> {
        let configs = aws_lc_rs::DEFAULT_KX_GROUPS.iter().map(|group| {
            let mut provider = aws_lc_rs::default_provider();
            // rustls ranks a post-quantum group first anyway, and needs the others for TLS 1.2.
            if !group.name().post_quantum_secure() {
                provider.kx_groups = vec![*group];
            }
            Ok((group.name(), Arc::new(build(Arc::new(provider))?)))
        });
        configs.collect::<Result<_, Error>>().map(Self)
    }

    pub fn with_resolver(mut self, resolver: &Arc<dyn ResolvesServerCert>) -> Self {
        for (_, config) in &mut self.0 {
            Arc::make_mut(config).cert_resolver = Arc::clone(resolver);
        }
        self
    }

    pub fn select(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offered = hello.named_groups().unwrap_or_default();
        let preferred = offered.iter().find_map(|name| self.0.iter().find(|(group, _)| group == name));
        // Without a common group, any configuration rejects the handshake.
        let (_, config) = preferred.unwrap_or(&self.0[0]);
        Arc::clone(config)
    }
}
