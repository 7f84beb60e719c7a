//! Who sends the requests, with which credentials, and how they reach a node.

use config::ids::IssuerName;
use config::quota::QuotaKind;
use config::route::{Access, Route};

use super::draft::Draft;
use super::upstream_failures::upstream;
use crate::faults::{Fault, FaultKind, ProviderFault, UpstreamFault};
use crate::history::request::Token;
use crate::machine::random::Random;
use crate::revision::Revision;
use crate::setup::BalancerPlan;
use crate::setup::client::{ClientPlan, Spread, every};

/// Creating more API keys would delay the traffic beyond the times that workloads aim at.
const API_KEYS_MAX: u64 = 80;

/// In most plans the service fails, often for longer than its approvals are cached.
pub fn add_auth_service(draft: &mut Draft, random: &mut Random) -> Option<()> {
    use UpstreamFault::{Crawls, Fails, Garbage, Hangs, Refuses, Resets, Truncates, Wavers};

    let cache_for = *random.pick(&["0s", "1s", "2s", "30s"]);
    let service = format!("{{upstream: verifier, path: /verify, timeout: 1s, cache_for: {cache_for}}}");
    let issuer = format!("issuers: {{portal: {{tenant_claim: x-tenant, service: {service}}}}}");
    add_route_with_sessions(draft, "portal", &format!("{}\n{issuer}", upstream("verifier")), random)?;

    if !random.one_in(3) {
        let fault = *random.pick(&[Fails, Hangs, Refuses, Resets, Crawls, Garbage, Truncates, Wavers]);
        draft.add_fault(FaultKind::Upstream { name: "verifier".to_owned(), endpoint: None, fault }, random);
    }
    Some(())
}

/// The identity provider fails, often for longer than `cache_for` and `stale_if_error` together.
pub fn add_introspection(draft: &mut Draft, random: &mut Random) -> Option<()> {
    use ProviderFault::{Fails, Garbage, Hangs, Refuses};

    let stale_if_error = *random.pick(&["0s", "2s", "2s", "1min"]);
    let issuer = format!(
        "issuers: {{machines: {{issuer: 'https://machines.example', audiences: [api], introspection: \
         {{url: 'https://machines.example/introspect', client_id: gateway, client_secret: {{file: dev.secret}}, \
         cache_for: 1s, stale_if_error: {stale_if_error}}}}}}}"
    );
    add_route_with_sessions(draft, "machines", &issuer, random)?;

    let fault = *random.pick(&[Fails, Hangs, Refuses, Garbage]);
    draft.add_fault(FaultKind::Provider { fault }, random);
    Some(())
}

/// A copy of a route takes the sessions of an issuer in `sections`, from two valid callers and a forger. The
/// route and the issuer both have this `name`.
fn add_route_with_sessions(draft: &mut Draft, name: &str, sections: &str, random: &mut Random) -> Option<()> {
    let client = draft.copy_client_of(random, has_no_queue)?;
    draft.copy_route(&client.route, name, sections, |route| {
        if let Access::Credential(access) = &mut route.access {
            access.issuers = vec![IssuerName::parse(name).expect("a valid name")];
        }
    })?;

    let user = ClientPlan { route: name.to_owned(), rate: every(290), at_once: 1, ..client };
    let rare = ClientPlan { rate: every(1_300), ..user.clone() };
    draft.add_client(ClientPlan { token: Token::Forged, ..rare.clone() });
    draft.add_client(ClientPlan { client: Some("colleague".to_owned()), ..rare });
    draft.add_client(user);
    Some(())
}

/// Each revision renames the issuer of a route, and every third returns to the first name. One tenant is revoked
/// early, and another among the faults. Both keep sending until the faults end.
pub fn add_renamed_issuer(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAMES: [&str; 3] = ["members", "customers", "users"];
    const REVOKED_UNTIL_MS: u64 = 20_000;

    if draft.setup.gateway.len() == 1 {
        return None;
    }
    let names = NAMES.map(|name| IssuerName::parse(name).expect("a valid name"));

    // The issuer's name is part of a client's quota key, so the route has no quotas.
    let client = draft.copy_client_of(random, |_, _| true)?;
    let issuer = "issuers: {members: {issuer: quorumgate-members, audiences: [quorumgate], \
                  keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}";
    draft.copy_route(&client.route, NAMES[0], issuer, |route| {
        route.charges.clear();
        if let Access::Credential(access) = &mut route.access {
            access.issuers = vec![names[0].clone()];
        }
    })?;

    let mut next_names = names.iter().cycle();
    draft.edit(|configuration| {
        let name = next_names.next().expect("they repeat");
        let accesses = configuration.routes.iter_mut().filter_map(|route| match &mut route.access {
            Access::Credential(access) => Some(access),
            Access::Public => None,
        });
        let declared = configuration.issuers.iter_mut().map(|issuer| &mut issuer.name);
        let mentions = declared.chain(accesses.flat_map(|access| &mut access.issuers));
        mentions.filter(|mention| **mention == names[0]).for_each(|mention| mention.clone_from(name));
    })?;

    draft.add_client(ClientPlan { route: NAMES[0].to_owned(), rate: every(290), at_once: 1, ..client });
    for at_ms in [random.within(100..=2_000), random.within(2_001..=16_000)] {
        let kind = FaultKind::Revoke { every_ms: 150 };
        draft.faults.push(Fault { at_ms, for_ms: REVOKED_UNTIL_MS - at_ms, kind });
    }
    Some(())
}

/// The invariants of queues assume that a request joins its queue as soon as it arrives.
fn has_no_queue(revision: &Revision, route: &Route) -> bool {
    let mut quotas = route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
    quotas.all(|quota| quota.kind() != QuotaKind::Concurrency && quota.wait.is_none())
}

/// Three tenants pay with the same keys, and renew their tokens between retries. A guest does so on a public
/// copy of the route.
pub fn add_renewed_credentials(draft: &mut Draft, random: &mut Random) -> Option<()> {
    let takes_keys = |client: &&ClientPlan| {
        draft.first().route(&client.route).is_some_and(|route| route.idempotency_keys.is_some())
    };
    let client = draft.setup.clients.iter().find(takes_keys)?.clone();
    draft.copy_route(&client.route, "checkout", "", |route| route.access = Access::Public)?;

    let payer = ClientPlan { renews_credential: true, rate: every(*random.pick(&[110, 350])), ..client };
    draft.add_client(ClientPlan { route: "checkout".to_owned(), token: Token::None, ..payer.clone() });
    draft.add_client(ClientPlan { tenant: "payer".to_owned(), client: None, tenants: 3, ..payer });
    Some(())
}

pub fn add_tenants(draft: &mut Draft, random: &mut Random) -> Option<()> {
    let client = draft.copy_client(random);
    let tenants = *random.pick(&[2, 7, 40]);
    draft.add_client(ClientPlan { tenant: "visitor".to_owned(), client: None, tenants, ..client });
    Some(())
}

/// Routes of other issuers than `dev` keep their tokens, because workloads change those issuers. In half of
/// the plans, the operator also revokes or pauses a key.
pub fn use_api_keys(draft: &mut Draft, random: &mut Random) -> Option<()> {
    if draft.setup.clients.iter().map(|client| client.tenants).sum::<u64>() > API_KEYS_MAX {
        return None;
    }

    draft.edit(|configuration| {
        for route in &mut configuration.routes {
            if let Access::Credential(access) = &mut route.access
                && access.issuers.iter().all(|issuer| issuer.as_str() == "dev")
            {
                access.issuers.clear();
                access.api_keys = true;
            }
        }
    })?;

    if random.one_in(2) {
        draft.add_fault(FaultKind::Revoke { every_ms: 100 }, random);
    }
    Some(())
}

pub fn add_load_balancer(draft: &mut Draft, random: &mut Random) -> Option<()> {
    let checks = vec![(*random.pick(&BalancerPlan::PATHS)).to_owned()];
    draft.setup.load_balancer = Some(BalancerPlan { checks, ..BalancerPlan::default() });
    for client in draft.setup.clients.iter_mut().filter(|client| client.spread == Spread::Turns) {
        client.spread = Spread::Balanced;
    }
    Some(())
}
