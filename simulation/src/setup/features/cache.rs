//! A route with `cache`, whose responses are purged by writes and by the operator.

use std::time::Duration;

use config::cache::{Cache, CacheKeyPart};
use config::cost::OnDisconnect;

use super::draft::Draft;
use super::upstream_failures::{action, reader, upstream};
use crate::history::cache::{ITEM, ITEM_HEADER};
use crate::history::script::Failure;
use crate::machine::random::Random;
use crate::setup::client::{ClientPlan, Input, ResponsePlan, every};

const READS: &str = "catalog";
const WRITES: &str = "catalog-writes";

/// Two tenants read a few items, and one of them writes. Reads are slow, so that purges overtake their fills.
/// In half of the plans, no client gets the response to its write: it disconnects, or a timeout expires first.
pub fn add_cache(draft: &mut Draft, random: &mut Random) -> Option<()> {
    let client = draft.copy_client_of(random, |_, _| true)?;
    let sharing = random.pick(&[CacheKeyPart::Caller, CacheKeyPart::Tenant, CacheKeyPart::All]).clone();
    let cache = Cache {
        key: vec![sharing, CacheKeyPart::Header(ITEM_HEADER.to_owned())],
        keep_for: Some(Duration::from_secs(*random.pick(&[2, 60]))),
    };

    // The invariants see a charge only when its request reaches an upstream, so these routes have no quotas.
    draft.copy_route(&client.route, READS, &upstream(READS), |route| {
        route.action = action(READS);
        route.charges.clear();
        route.cache = Some(Box::new(cache.clone()));
    })?;

    // A missed `timeout` would count against the endpoints, which the reads need.
    let has_late_writes = random.one_in(2);
    draft.copy_route(READS, WRITES, "", |route| {
        route.cache = None;
        route.on_disconnect = OnDisconnect::Finish;
        route.total_timeout = has_late_writes.then_some(Duration::from_millis(300));
    })?;
    let (method, responses) = if has_late_writes {
        let failures = vec![Failure::Disconnect, Failure::Deadline];
        ("DELETE", ResponsePlan { time_ms: (400, 700), headers_percent: Some(100), failures })
    } else {
        ("PUT", ResponsePlan::default())
    };

    let items = Input { name: ITEM.to_owned(), values: vec!["a".to_owned(), "b".to_owned()] };
    let reader = ClientPlan {
        inputs: vec![items],
        rate: every(90),
        replay: None,
        responses: ResponsePlan { time_ms: (0, 400), headers_percent: None, failures: Vec::new() },
        ..reader(READS, client)
    };
    draft.add_client(ClientPlan {
        route: WRITES.to_owned(),
        method: method.to_owned(),
        rate: every(*random.pick(&[170, 900])),
        responses,
        ..reader.clone()
    });
    draft.add_client(ClientPlan { tenant: "neighbour".to_owned(), rate: every(210), ..reader.clone() });
    draft.add_client(reader);
    Some(())
}
