//! The protocol version of a configuration key: finds the keys in use that older nodes do not support.
//!
//! An older node would ignore such a key, and might admit a request that the key rejects. So the key's
//! declaration names the protocol version that introduced it (`.since(12)`), and the cluster rejects the key
//! until all members support that version. Keys of the oldest supported protocol need no declaration, because
//! nodes that lack them cannot connect.
//!
//! A key is found only if [`Kind::check`](crate::kind::Kind::check) of each enclosing value descends to it.

use std::collections::BTreeSet;

use crate::findings::Findings;
use crate::gateway::GatewayConfiguration;

impl GatewayConfiguration {
    /// The keys in use that were introduced after `protocol`, sorted by name.
    pub fn keys_newer_than(&self, protocol: u16) -> Vec<&'static str> {
        let mut findings = Findings::default();
        self.check_values(&mut findings);
        newer_keys(&findings, protocol)
    }
}

fn newer_keys(findings: &Findings<'_>, protocol: u16) -> Vec<&'static str> {
    let newer = findings.versioned_keys.iter().filter(|(_, since)| *since > protocol);
    let names: BTreeSet<&str> = newer.map(|(name, _)| *name).collect();
    names.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::declare::section;
    use crate::findings::ValuePath;
    use crate::kind::{Boolean, Kind, list};
    use crate::reader::{ConfigValue, Diagnostics};
    use crate::section::{Section, section};
    use crate::yaml;

    section! {
        /// A section with a list of sections.
        stored struct Outer {
            /// The nested sections.
            items: Vec<Inner> = list(section(), 4).or_empty("none"),
        }
    }

    section! {
        /// A section that has gained a key.
        stored struct Inner {
            /// Every node knows this key.
            known: bool = Boolean.or("false"),
            /// Only nodes of protocol 12 know this key.
            added: bool = Boolean.or("false").since(12),
        }
    }

    fn unknown_at(protocol: u16, text: &str) -> Vec<&'static str> {
        let tree = yaml::read(text).expect("valid YAML");
        let outer = section::<Outer>().read(&ConfigValue::root(&tree), &mut Diagnostics::default());

        let mut findings = Findings::default();
        outer.expect("a valid section").check(&ValuePath::section("outer"), &mut findings);
        newer_keys(&findings, protocol)
    }

    #[test]
    fn a_key_is_unknown_before_its_protocol() {
        let text = "items: [{known: true}, {added: true}, {added: true}]";

        assert_eq!(unknown_at(11, text), ["added"]);
        assert_eq!(unknown_at(12, text), [""; 0]);
    }

    #[test]
    fn a_key_with_its_default_needs_no_protocol() {
        assert_eq!(unknown_at(11, "items: [{known: true, added: false}]"), [""; 0]);
    }
}
