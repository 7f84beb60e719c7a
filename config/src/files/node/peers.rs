//! The `cluster` section: how a node finds the other nodes and connects to them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::values::{FilePath, is_loopback, parse_host_port, parse_socket};
use crate::declare::section;
use crate::ids::NodeName;
use crate::kind::{DurationIn, Kind, Number, Words, map, name, text};
use crate::protocol::PROTOCOL_MIN;
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Partial, Source, section};
use crate::shape::{Key, Presence, Shape};

/// Whether a node may vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// It votes, or waits as a learner until a vote is free.
    Voter,
    NonVoter,
}

section! {
    /// How a node connects to the other nodes.
    pub struct ClusterFile checked by check_cluster {
        /// A `non-voter` serves requests, but never votes. It keeps no state across restarts, leaves the
        /// cluster when it stops, and shares its certificate with the other non-voters. Its `peers` are the
        /// voters.
        role: NodeRole = Words(&[("voter", NodeRole::Voter), ("non-voter", NodeRole::NonVoter)]).or("voter"),
        /// The listen address for connections from other nodes.
        listen: SocketAddr = text(parse_socket).required(),
        /// The `host:port` at which other nodes reach this one.
        advertise: String = Advertise,
        /// Some or all of the nodes, each with its `host:port`. A new node contacts them to join. Its own
        /// entry is ignored, so all nodes can share one list.
        peers: BTreeMap<NodeName, String> =
            map(NodeName::parse, text(parse_host_port), 1_000).or_empty("none"),
        /// The node that creates the cluster, once every one of its `peers` has confirmed that it belongs to
        /// none. Use the same name on all nodes.
        bootstrap: Option<NodeName> =
            name(NodeName::parse).optional("`quorumgate cluster init` creates the cluster"),
        /// Mutual TLS (mTLS) between nodes. Required unless `plaintext: true`.
        tls: Option<TlsFiles> = TlsOrPlaintext,
        /// How long a leader may be silent before it is replaced. Heartbeats and failure detection scale with
        /// it. Raise it on all nodes if busy machines cause elections. Requests then wait longer when a
        /// leader hangs, and some get 503 without `quorum_loss`.
        election_timeout: Duration = DurationIn(Duration::from_secs(1)..=Duration::from_secs(10)).or("1s"),
        /// The highest cluster protocol version that this node uses. Set it during an upgrade to keep a
        /// downgrade possible.
        protocol_max: Option<u16> = ProtocolMax.optional("the highest that this release supports"),
    }
}

section! {
    /// PEM files for the connections between nodes.
    pub struct TlsFiles {
        /// PEM file of the cluster's CA.
        ca: PathBuf = FilePath.required(),
        /// PEM file of this node's certificate, with the node's name as a DNS name. For a non-voter, that DNS
        /// name is `non-voter.quorumgate.invalid`.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of this node's private key.
        key: PathBuf = FilePath.required(),
    }
}

/// The value of `protocol_max`.
struct ProtocolMax;

impl ProtocolMax {
    /// From the oldest protocol at which a node runs.
    const RANGE: RangeInclusive<u16> = PROTOCOL_MIN..=1_000;
}

impl Kind for ProtocolMax {
    type Value = u16;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<u16> {
        let oldest = *Self::RANGE.start();
        if value.integer(&mut Diagnostics::default(), 1..=oldest - 1).is_some() {
            let expected = format!("{oldest} or higher, because this release runs no older cluster protocol");
            let help = "remove `protocol_max`, and either stop all nodes and upgrade them together, or first \
                        upgrade to 0.6.0 and let the cluster switch to its protocol";
            value.report(diagnostics, expected).help = Some(help.to_owned());
            return None;
        }
        value.integer(diagnostics, Self::RANGE)
    }

    fn shape(&self) -> Shape {
        Number(Self::RANGE).shape()
    }
}

/// The key `advertise`. Without it, other nodes connect to the address in `listen`.
struct Advertise;

impl Source for Advertise {
    type Value = String;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key> {
        let shape = text(parse_host_port).shape();
        vec![Key { name, about, presence: Presence::Optional("the address in `listen`"), shape }]
    }

    fn read(&self, name: &'static str, fields: &Fields<'_>, diagnostics: &mut Diagnostics) -> Option<String> {
        if let Some(value) = fields.get(name) {
            return value.parse(diagnostics, parse_host_port);
        }
        let listen = fields.get("listen")?.parse(&mut Diagnostics::default(), parse_socket)?;
        if listen.ip().is_unspecified() || listen.port() == 0 {
            let expected =
                "`advertise: host:port`, because peers cannot connect to a wildcard address or port 0";
            fields.of.report_key(diagnostics, "no address for peers", expected);
            return None;
        }
        Some(listen.to_string())
    }
}

/// The keys `tls` and `plaintext`, of which one is required.
struct TlsOrPlaintext;

impl Source for TlsOrPlaintext {
    type Value = Option<TlsFiles>;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key> {
        let plaintext =
            "Disables TLS between nodes, which must then use loopback addresses. For local testing.";
        let key = |name, about, presence, shape| Key { name, about, presence, shape };
        vec![
            key(name, about, Presence::Optional("none"), section::<TlsFiles>().shape()),
            key("plaintext", plaintext, Presence::Default("false"), Shape::Boolean),
        ]
    }

    fn read(
        &self,
        name: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<Option<TlsFiles>> {
        let tls = fields.get(name);
        let plaintext = fields.get("plaintext").is_some_and(|value| value.boolean(diagnostics) == Some(true));
        if plaintext == tls.is_some() && fields.is_map {
            let found =
                if plaintext { "both `tls` and `plaintext`" } else { "neither `tls` nor `plaintext: true`" };
            fields.of.report_key(diagnostics, found, "exactly one of them").help =
                Some("`plaintext: true` is for testing on one machine".into());
        }
        match tls {
            Some(value) => section().read(value, diagnostics).map(Some),
            None => plaintext.then_some(None),
        }
    }
}

/// Without TLS, all cluster addresses must be loopback addresses.
fn check_cluster(cluster: &mut Partial<ClusterFile>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if cluster.tls != Some(None) {
        return;
    }
    let peers = fields.get("peers").and_then(|peers| peers.entries(&mut Diagnostics::default()));
    let mut addresses: Vec<&ConfigValue<'_>> = peers.iter().flatten().collect();
    addresses.extend(fields.get("listen"));
    addresses.extend(fields.get("advertise"));
    for value in addresses {
        let address = value.parse(&mut Diagnostics::default(), parse_host_port);
        if address.is_some_and(|address| !is_loopback(&address)) {
            value.report(diagnostics, "a loopback address, because `cluster.plaintext` is set").help =
                Some("configure `tls` to connect to other machines".to_owned());
        }
    }
}

/// A non-voter must know a voter, and must not be named as one.
fn check_role(name: &NodeName, cluster: &ClusterFile, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let is_non_voter = cluster.role == NodeRole::NonVoter;
    let is_named_as_voter = cluster.peers.contains_key(name) || cluster.bootstrap.as_ref() == Some(name);
    if let Some(value) = fields.get("name") {
        if name.as_str() == NodeName::NON_VOTER_CERTIFICATE {
            value.report(
                diagnostics,
                "another name, because this one is reserved for the certificate of non-voters",
            );
        } else if is_non_voter && is_named_as_voter {
            value.report(diagnostics, "a name that is not in `cluster.peers` or `cluster.bootstrap`").help =
                Some("those name voters, and this node is a non-voter".to_owned());
        }
    }

    if is_non_voter
        && cluster.peers.is_empty()
        && let Some(section) = fields.get("cluster")
    {
        section.report_key(diagnostics, "a non-voter without `peers`", "`peers` that lists the voters");
    }
}

/// Removes the node's own entry from `peers`, and verifies that `bootstrap` names a known node.
pub(super) fn check_names(
    name: &NodeName,
    cluster: &mut ClusterFile,
    fields: &Fields<'_>,
    diagnostics: &mut Diagnostics,
) {
    check_role(name, cluster, fields, diagnostics);
    cluster.peers.remove(name);
    let is_known = |node: &NodeName| node == name || cluster.peers.contains_key(node);
    if !cluster.bootstrap.as_ref().is_none_or(is_known)
        && let Some(section) = fields.get("cluster")
        // Its other keys were already validated.
        && let Some(section) = section.fields(&mut Diagnostics::default(), &["bootstrap"])
        && let Some(value) = section.get("bootstrap")
    {
        value.report(diagnostics, "the name of this node or of one in `peers`");
    }
}
