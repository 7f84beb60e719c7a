//! Explains a violation: what happened until then to the key that it concerns, and to the cluster.
//!
//! An invariant describes a violation in a sentence that names a key, as in `monthly of acme`, or a request, as
//! in `request 17`. The keys of each request are derived from the configuration, so they have their real names
//! and not the gateway's hashes.

mod key_requests;
mod wording;

use std::collections::BTreeMap;

use self::key_requests::{KeyRequests, RequestTrace};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::revision::Revision;

/// The last requests of the key have a line each. Earlier ones are counted.
const LISTED_REQUESTS: usize = 20;
/// Older lines are left out.
const LINES_MAX: usize = 80;

/// The lines that explain the violation `how` at the instant `until`.
pub fn history(events: &[(TrueNs, Event)], revisions: &[Revision], how: &str, until: TrueNs) -> Vec<String> {
    let key = KeyRequests::named_in(how, events, revisions, until);
    let (mut counted, listed) = key.requests.split_at(key.requests.len().saturating_sub(LISTED_REQUESTS));

    let mut lines = Vec::new();
    let mut exit_loops = ExitLoops::default();
    for (at, event) in events.iter().take_while(|(at, _)| *at <= until) {
        if exit_loops.repeats(event) {
            continue;
        }
        let Some(line) = wording::of_cluster(event).or_else(|| wording::of_keys(event, &key.keys)) else {
            continue;
        };
        let (before, after) = counted.split_at(counted.partition_point(|request| request.sent < *at));
        lines.extend(summary(before));
        counted = after;
        lines.push((*at, line));
    }
    lines.extend(summary(counted));
    lines.extend(listed.iter().map(|request| (request.sent, wording::of_request(request))));
    lines.sort_by_key(|(at, _)| *at);

    let mut text = vec![format!("history of {}:", key.name())];
    let omitted = lines.len().saturating_sub(LINES_MAX);
    if omitted > 0 {
        text.push(format!("{omitted} earlier lines are left out; `--trace` writes every event"));
    }
    text.extend(lines[omitted..].iter().map(|(at, line)| format!("{:>9} {line}", wording::time(*at))));
    text.extend(exits(events, until));
    text
}

/// Recognizes a node that keeps exiting for one reason, which would push all else out of the history.
#[derive(Default)]
struct ExitLoops<'e> {
    /// Each node's last error, and how often in a row it has exited with that.
    errors: BTreeMap<HostNumber, (&'e str, usize)>,
}

impl<'e> ExitLoops<'e> {
    /// Whether this is a start or an exit after a node's second exit with the same error.
    fn repeats(&mut self, event: &'e Event) -> bool {
        match event {
            Event::ProcessEnded { host, why, .. } if why != Event::GRACEFUL_EXIT => {
                let before =
                    self.errors.get(host).filter(|(last, _)| last == why).map_or(0, |(_, count)| *count);
                self.errors.insert(*host, (why, before + 1));
                before >= 2
            }
            Event::ProcessStarted { host, .. } => self.errors.get(host).is_some_and(|(_, count)| *count > 2),
            Event::ProcessKilled { host } => {
                self.errors.remove(host);
                false
            }
            _ => false,
        }
    }
}

/// One line for requests between which nothing else happened.
fn summary(requests: &[RequestTrace<'_>]) -> Option<(TrueNs, String)> {
    let (first, last) = requests.first().zip(requests.last())?;
    if requests.len() == 1 {
        return Some((first.sent, wording::of_request(first)));
    }

    let mut outcomes: BTreeMap<String, usize> = BTreeMap::new();
    for request in requests {
        *outcomes.entry(wording::outcome(request)).or_default() += 1;
    }
    let outcomes = Vec::from_iter(outcomes.iter().map(|(outcome, count)| format!("{count} got {outcome}")));
    let until = wording::time(last.sent);
    Some((first.sent, format!("{} requests until {until}: {}", requests.len(), outcomes.join(", "))))
}

/// For each node that has exited with an error, how often it did, and its last reason.
fn exits(events: &[(TrueNs, Event)], until: TrueNs) -> Vec<String> {
    let mut reasons: BTreeMap<HostNumber, Vec<&str>> = BTreeMap::new();
    for (_, event) in events.iter().take_while(|(at, _)| *at <= until) {
        if let Event::ProcessEnded { host, why, .. } = event
            && why != Event::GRACEFUL_EXIT
        {
            reasons.entry(*host).or_default().push(why);
        }
    }

    let line = |(host, reasons): (HostNumber, Vec<&str>)| match reasons[..] {
        [.., _, last] => format!("node-{host} exited {} times, the last time with: {last}", reasons.len()),
        _ => format!("node-{host} exited once, with: {}", reasons.concat()),
    };
    reasons.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::history::event::{Charge, Request, RequestEnd};
    use crate::history::request::{Target, Token};
    use crate::machine::clock::MS_NS;

    const GATEWAY: &str = "upstreams: {api: {endpoints: [\"http://api.example\"]}}\n\
        issuers: {dev: {issuer: dev, audiences: [api], \
            keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}\n\
        quotas: {calls: {key: tenant, limit: 5/s}}\n\
        routes: [{name: api, match: {path: /api}, upstream: api, \
            access: {issuers: [dev]}, quotas: [calls]}]\n";

    /// 60 admitted requests, a second apart, of `shop-1` and `shop-10` in turn. Then node 2 exits 50 times.
    fn explain(how: &str) -> Vec<String> {
        let revision = Revision::parse("gateway", GATEWAY).unwrap_or_else(|error| panic!("{error}"));
        let target = revision.target_with("api", None, None).and_then(Result::ok);
        let route: Arc<Target> = Arc::new(target.expect("the route is reachable"));

        let mut events = Vec::new();
        for number in 0..60 {
            let at = number * 1_000 * MS_NS;
            let tenant = if number % 2 == 0 { "shop-1" } else { "shop-10" };
            let request = Request {
                number,
                from: [127, 0, 0, 41].into(),
                node: 1,
                route: route.clone(),
                idempotent: true,
                tenant: tenant.to_owned(),
                client: tenant.to_owned(),
                token: Token::Good,
                key: 0,
                waited_ms: 0,
            };
            let charge = Charge {
                quota: "calls".to_owned(),
                key: "5f3a".to_owned(),
                cost: 1,
                at,
                shared: false,
                allowed: false,
                screened: false,
            };
            let end = RequestEnd::Responded { status: 200, echo: Some(number), why: String::new() };
            events.push((at, Event::RequestSent(request)));
            events.push((
                at,
                Event::Arrived { number, node: 1, upstream: "api".into(), charges: vec![charge] },
            ));
            events.push((at + 4 * MS_NS, Event::RequestEnded { number, node: 1, end }));
        }
        let until = 60_000 * MS_NS;
        let exit = Event::ProcessEnded { host: 2, why: "the disk is full".to_owned(), bug: false };
        events.extend(std::iter::repeat_n((until, exit), 50));
        history(&events, &[revision], how, until)
    }

    #[test]
    fn a_violation_shows_the_requests_of_its_key_alone() {
        for how in ["calls of shop-10: overdrawn by 1 token", "request 59 was rejected"] {
            let lines = explain(how);
            assert_eq!(lines[0], "history of calls of shop-10:");
            assert_eq!(lines[1], "  1.000 s 10 requests until 19.000 s: 10 got 200 from node-1");
            assert_eq!(
                lines[2],
                " 21.000 s request 21 of shop-10 on route api got 200 from node-1 after 4 ms; \
                 paid 1 of calls from a lease"
            );
            assert!(!lines.iter().any(|line| line.contains("shop-1 ") || line.contains("5f3a")));
        }
    }

    #[test]
    fn a_violation_without_a_key_shows_the_cluster_and_why_nodes_exited() {
        let expected = [
            "history of the cluster:",
            " 60.000 s node-2 exited: the disk is full",
            " 60.000 s node-2 exited: the disk is full",
            "node-2 exited 50 times, the last time with: the disk is full",
        ];
        assert_eq!(explain("not every node is ready"), expected);
    }
}
