//! Takes a node that fails closed out of a load balancer that has no backup servers, such as a Kubernetes
//! Service.
//!
//! A node cannot tell by itself whether it is isolated or the others are down. But a DNS name can list the
//! voters that are ready. If a majority is ready without this node, they probably have a quorum, and clients
//! are better served there.

use std::net::IpAddr;
use std::time::Duration;

use state::view::View;
use tokio::time::timeout;
use world::BoxFuture;

use super::Monitor;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
/// If all voters run without a quorum, each sees the others ready. So they decide one after another, this far
/// apart, which exceeds the usual 30 s of a DNS cache. Once a bare majority is left, no further voter
/// withdraws.
const TURN: Duration = Duration::from_secs(40);

impl Monitor {
    /// Runs forever.
    pub fn watch_isolation(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let clock = &self.node.world.clock;
            let mut served_at = clock.boot();
            loop {
                clock.tick(CHECK_INTERVAL).await;
                let outage = self.node.replica.outage(clock.boot());
                if outage.is_none_or(|outage| outage.has_view_lease || outage.is_within_grace()) {
                    served_at = clock.boot();
                    self.node.probe.set_isolated(false);
                    continue;
                }

                let view = self.node.replica.view();
                let failing_for = Duration::from_nanos(clock.boot().since(served_at));
                // A failure of DNS can be what has cost all nodes their quorum.
                let others = self.ready_others(&view).await;
                self.node.probe.set_isolated(must_withdraw(&view, others.unwrap_or(0), failing_for));
            }
        })
    }

    /// Whether this node can serve without a quorum, and too few other voters are ready to have one.
    pub(super) async fn is_needed_in_outage(&self, view: &View) -> bool {
        let outage = self.node.replica.outage(self.node.world.clock.boot());
        outage.is_some_and(|outage| outage.is_certain() && outage.is_within_grace())
            && self.ready_others(view).await.is_some_and(|others| !is_majority(view, others))
    }

    /// The number of ready voters other than this node. `None` if it is unknown.
    async fn ready_others(&self, view: &View) -> Option<usize> {
        let name = self.node.ready_voters.as_ref()?;
        timeout(DNS_TIMEOUT, self.count_others(view, name)).await.ok()?
    }

    async fn count_others(&self, view: &View, ready_voters: &str) -> Option<usize> {
        let net = &self.node.world.net;
        let me = view.members.iter().find(|member| Some(member.raft_id) == view.raft_id)?;
        let host = me.address.rsplit_once(':')?.0.trim_matches(['[', ']']);
        let own = match host.parse::<IpAddr>() {
            Ok(address) => vec![address],
            Err(_) => net.resolve(host).await.ok()?,
        };
        let is_ipv4 = own.first()?.is_ipv4();
        // The name does not exist while no voter is ready.
        let ready = net.resolve(ready_voters).await.unwrap_or_default();
        Some(ready.iter().filter(|address| address.is_ipv4() == is_ipv4 && !own.contains(address)).count())
    }
}

fn is_majority(view: &View, count: usize) -> bool {
    2 * count > view.members.iter().filter(|member| member.voter).count()
}

fn must_withdraw(view: &View, ready_others: usize, failing_for: Duration) -> bool {
    let mut voters = view.members.iter().filter(|member| member.voter);
    let place = voters.position(|member| Some(member.raft_id) == view.raft_id).unwrap_or(0);
    is_majority(view, ready_others) && failing_for >= TURN * place as u32
}

#[cfg(test)]
mod tests {
    use config::ids::NodeName;
    use state::ids::RaftId;
    use state::view::ViewMember;

    use super::*;

    fn view(own: u64, voters: u64) -> View {
        let name = NodeName::parse("node").unwrap();
        let member =
            |id| ViewMember { raft_id: RaftId(id), name: name.clone(), address: String::new(), voter: true };
        View { raft_id: Some(RaftId(own)), members: (0..voters).map(member).collect(), ..View::default() }
    }

    #[test]
    fn an_isolated_node_withdraws_and_the_last_survivor_does_not() {
        assert!(must_withdraw(&view(2, 3), 2, 2 * TURN));
        assert!(!must_withdraw(&view(2, 3), 0, 2 * TURN));
    }

    #[test]
    fn a_majority_stays_ready_if_no_node_has_a_quorum_and_dns_lags() {
        for voters in [3, 5] {
            let mut by_second = vec![Vec::from_iter(0..voters); 35];
            for second in 0..600 {
                let listed = &by_second[second];
                let others = |id: u64| listed.iter().filter(|other| **other != id).count();
                let stays = |id: &u64| {
                    !must_withdraw(&view(*id, voters), others(*id), Duration::from_secs(second as u64))
                };
                let ready = Vec::from_iter((0..voters).filter(stays));
                assert!(2 * ready.len() as u64 > voters, "{ready:?} after {second} s");
                by_second.push(ready);
            }
        }
    }
}
