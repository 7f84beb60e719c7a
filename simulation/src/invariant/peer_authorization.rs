//! Only members are treated as members.
//!
//! A certificate from the cluster's CA only lets a host request to join. Votes, entries, snapshots, quota
//! requests and commands are accepted only from members, identified by name and Raft ID. Source:
//! `cluster::membership::introduction`.

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::machine::clock::TrueNs;

pub struct PeerAuthorization;

impl Invariant for PeerAuthorization {
    fn name(&self) -> &'static str {
        "members"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::NonMemberAccepted { host, id, lane, kind } => Err(format!(
                "node {host} accepted a non-member that claimed Raft ID {id}: message kind {kind} on lane \
                 {lane}"
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn an_accepted_non_member_is_a_violation() {
        let accepted = Event::NonMemberAccepted { host: 1, id: 99, lane: "Raft".to_owned(), kind: 2 };
        assert!(check(&mut PeerAuthorization, &[accepted]).is_err());
        assert_eq!(check(&mut PeerAuthorization, &[Event::Calm]), Ok(()));
    }
}
