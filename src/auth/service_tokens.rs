//! The tokens that authenticate the callers of the quota service, and their reload.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use config::identity::SecretSource;
use config::node::NodeFile;
use ipnet::IpNet;
use tokio::sync::oneshot;
use tracing::{info, warn};
use world::World;

use super::secrets::{self, Secret, SecretError};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The active `quota_service.tokens`. The default is a listener without tokens.
#[derive(Debug, Default)]
pub struct ServiceTokens {
    tokens: ArcSwap<Vec<Secret>>,
    /// `quota_service.allow`. Empty: all.
    networks: Vec<IpNet>,
}

impl ServiceTokens {
    /// Blocks on the disk.
    ///
    /// # Errors
    /// A token is missing or too short.
    pub fn read(world: &World, file: &NodeFile) -> Result<Self, SecretError> {
        let networks = file.quota_service.iter().flat_map(|service| &service.allow).copied().collect();
        Ok(Self { tokens: ArcSwap::from_pointee(load(world, file)?), networks })
    }

    /// Whether a call from this address with this token may proceed. Without tokens and networks, TLS alone
    /// authenticates callers.
    pub fn accepts(&self, address: IpAddr, presented: Option<&[u8]>) -> bool {
        let tokens = self.tokens.load();
        let is_equal = |token: &Secret| {
            presented.is_some_and(|presented| verify_slices_are_equal(token.expose(), presented).is_ok())
        };
        let is_allowed =
            self.networks.is_empty() || self.networks.iter().any(|it| it.contains(&address.to_canonical()));
        is_allowed && (tokens.is_empty() || tokens.iter().any(is_equal))
    }

    /// Follows changes of the token files until it is dropped. While one is invalid, the previous tokens stay
    /// active.
    pub async fn reload_forever(&self, world: &World, file: &Arc<NodeFile>) {
        let mut has_warned = false;
        loop {
            world.clock.tick(RELOAD_INTERVAL).await;
            let (reply, loaded) = oneshot::channel();
            let inputs = (world.clone(), Arc::clone(file));
            world.domains.blocking(Box::new(move || drop(reply.send(load(&inputs.0, &inputs.1))))).await;
            let Ok(loaded) = loaded.await else { continue };
            let has_failed = loaded.is_err();
            match loaded {
                Ok(tokens) if tokens != **self.tokens.load() => {
                    info!("reloaded quota_service.tokens");
                    self.tokens.store(Arc::new(tokens));
                }
                Err(error) if !has_warned => {
                    warn!(%error, "cannot reload quota_service.tokens; the previous ones stay active");
                }
                _ => {}
            }
            has_warned = has_failed;
        }
    }
}

fn load(world: &World, file: &NodeFile) -> Result<Vec<Secret>, SecretError> {
    let load =
        |source: &SecretSource| secrets::load(source, &file.folder, &*world.disk)?.into_signing_key(source);
    file.quota_service.iter().flat_map(|service| &service.tokens).map(load).collect()
}
