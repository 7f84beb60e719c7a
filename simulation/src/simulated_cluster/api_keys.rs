//! The API keys of simulated clients. The operator imports them before the traffic starts, so a client can
//! derive its own secret.

use api::keys::{CREATE_KEY, CreateKeyRequest, KeyPatch, UPDATE_KEY};
use api::revocations::{REVOKE, RevokeRequest};
use config::route::Access;
use futures_util::StreamExt;

use super::fault_clients;
use super::operator::{Operator, RETRY_INTERVAL};
use crate::faults::FaultKind;
use crate::history::request::Token;
use crate::plan::Plan;
use crate::revision::access::{API_KEY_SCOPES_MAX, api_key_name, api_key_scopes, has_only_api_keys};

/// On a route with API keys, a `key-flood` repeats after this many tenants.
pub const FLOOD_TENANTS: u64 = 50;
const PARALLEL_IMPORTS: usize = 16;

/// The secret that a client sends. An invalid client sends one that the cluster does not know.
pub fn secret(tenant: &str, client: &str, has_scopes: bool, token: Token) -> Option<String> {
    let prefix = match token {
        Token::None => return None,
        Token::Good | Token::Unscoped => "secret",
        Token::Forged | Token::Expired => "unknown",
    };
    Some(format!("{prefix}-{}", api_key_name(tenant, client, has_scopes)))
}

/// The keys of a plan's clients, and of those that its faults start.
pub fn of_plan(plan: &Plan) -> Vec<CreateKeyRequest> {
    let setup = &plan.setup;
    let mut keys = setup.api_keys();
    if setup.gateway[0].document.routes.iter().any(has_only_api_keys) {
        for fault in &plan.faults {
            let Some(tenant) = fault_clients::tenant(fault, setup) else { continue };
            let tenants = match fault.kind {
                FaultKind::KeyFlood { .. } => {
                    (1..=FLOOD_TENANTS).map(|number| format!("{tenant}-{number}")).collect()
                }
                _ => vec![tenant],
            };
            keys.extend(tenants.into_iter().map(|tenant| (tenant.clone(), tenant, true)));
        }
    }

    let scopes = api_key_scopes(setup.gateway.iter().map(|revision| &revision.document));
    let scopes: Vec<String> = scopes.into_iter().take(API_KEY_SCOPES_MAX).cloned().collect();
    let request = |(tenant, client, has_scopes): (String, String, bool)| CreateKeyRequest {
        name: api_key_name(&tenant, &client, has_scopes),
        key: secret(&tenant, &client, has_scopes, Token::Good),
        tenant: Some(tenant),
        scopes: if has_scopes { scopes.clone() } else { Vec::new() },
        // Lets a request be repeated.
        migrate: true,
        ..CreateKeyRequest::default()
    };
    keys.into_iter().map(request).collect()
}

impl Operator {
    pub(super) async fn import_api_keys(&self) {
        let import =
            async |index: usize| self.send_until_done(&CREATE_KEY.with_body(&self.api_keys[index])).await;
        futures_util::stream::iter(0..self.api_keys.len())
            .for_each_concurrent(PARALLEL_IMPORTS, import)
            .await;
        self.recorder.count("API keys created", self.api_keys.len() as u64);
    }

    /// Stops the client of a `revoke` fault through its API key: by a pause or by its secret, depending on
    /// `number`. Returns the nodes that did not confirm that, or `None` if the whole tenant is to be revoked.
    pub(super) async fn stop_api_key(&self, tenant: &str, number: u64) -> Option<Vec<String>> {
        let mut routes = self.setup.gateway.iter().flat_map(|revision| &revision.document.routes);
        let sends_only_key = routes.all(|route| route.access == Access::Public || has_only_api_keys(route));
        let key = self.api_keys.iter().find(|key| key.tenant.as_deref() == Some(tenant))?;
        if !sends_only_key || number.is_multiple_of(3) {
            return None;
        }

        let is_pause = number % 3 == 1;
        let pause =
            UPDATE_KEY.with_body(&KeyPatch { paused: Some(true), ..KeyPatch::default() }).path(&key.name);
        let revoke = REVOKE.with_body(&RevokeRequest { secret: key.key.clone(), ..RevokeRequest::default() });
        for turn in 0.. {
            let result = if is_pause {
                self.send(self.member(turn), &pause).await.map(|paused| paused.unconfirmed)
            } else {
                self.send(self.member(turn), &revoke).await.map(|revoked| revoked.unconfirmed)
            };
            match result {
                Ok(unconfirmed) => {
                    let count = if is_pause { "API keys paused" } else { "API keys revoked by their secret" };
                    self.recorder.count(count, 1);
                    return Some(unconfirmed);
                }
                // The node has not joined yet.
                Err(error) if matches!(error.status(), Some(404 | 409)) => break,
                Err(error) if matches!(error.status(), Some(400..=499)) => {
                    panic!("the API key of {tenant} was not stopped: {error}")
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
        None
    }
}
