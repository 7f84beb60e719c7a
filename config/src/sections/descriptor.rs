//! Rules that match the descriptors of Envoy's rate limit calls to quotas.

use crate::declare::section;
use crate::ids::QuotaName;
use crate::kind::{Kind, any_text, list, name, texts};
use crate::quota::{KeyPart, part};
use crate::section::section;

section! {
    /// Selects the quota for one form of descriptor.
    stored pub struct DescriptorRule {
        /// The `domain` of Envoy's rate limit filter.
        domain: String = any_text().required(),
        /// All entries of the descriptor, in order.
        entries: Vec<EntryMatch> = list(section(), 16).or_empty("the rule only declares the domain"),
        /// The quota that a matching descriptor is charged to.
        quota: Option<QuotaName> = name(QuotaName::parse).optional("unlimited"),
        /// Quotas that the other descriptors of the same call are not charged to.
        replaces: Vec<QuotaName> = texts(name(QuotaName::parse), 1_000).or_empty("none"),
    }
}

section! {
    /// Matches one entry of a descriptor.
    stored pub struct EntryMatch {
        /// The entry's key.
        key: String = any_text().required(),
        /// The entry's value. `*` matches any characters.
        value: Option<String> = any_text().optional("any"),
        /// The part of the quota's `key` that gets the entry's value.
        counts_as: Option<KeyPart> = part().optional("all values are counted together"),
    }
}
