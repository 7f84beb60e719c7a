//! A route's `quotas`.
//!
//! An entry of that list names one quota, or chooses one of several by the class of a request. In memory, a
//! choice is one [`Charge`] for each of its quotas. So whatever applies to the quotas of a route, such as a
//! team's grants, applies to every class.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::action::parse_part;
use crate::cost::{Cost, CostKind};
use crate::declare::section;
use crate::expressions::{ExpressionSource, parse_expression_name};
use crate::findings::{Findings, ValuePath};
use crate::ids::QuotaName;
use crate::kind::{Kind, list, map, name, short_or, text};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Partial, defaults, section};
use crate::shape::Shape;

const ENTRIES_MAX: usize = 8;
const CLASSES_MAX: usize = 64;

/// A quota that a route charges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    pub quota: QuotaName,
    pub cost: Cost,
    /// If it is `false`, the request skips the quota.
    pub when: Option<ExpressionSource>,
    /// Set if only some classes of requests pay this quota. The charges of one choice are adjacent, and have
    /// the same `cost` and `when`.
    pub choice: Option<Arc<QuotaChoice>>,
}

/// Chooses one quota by the class of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaChoice {
    /// The entry of the route's `values` that results in the class.
    pub value: String,
    pub quotas: BTreeMap<String, QuotaName>,
    pub default: Option<QuotaName>,
}

impl QuotaChoice {
    /// The quota of a class. `None` is a request without a class.
    pub fn quota_of(&self, class: Option<&str>) -> Option<&QuotaName> {
        class.and_then(|class| self.quotas.get(class)).or(self.default.as_ref())
    }
}

impl Charge {
    /// A charge that every request pays.
    pub fn new(quota: QuotaName, cost: Cost) -> Self {
        Self { quota, cost, when: None, choice: None }
    }

    /// Whether both belong to one choice, so that no request pays both.
    pub fn is_alternative_to(&self, other: &Self) -> bool {
        self.choice.is_some() && self.choice == other.choice
    }

    /// The charges of each entry of a route's `quotas`. No slice is empty.
    pub fn entries(charges: &[Self]) -> impl Iterator<Item = &[Self]> {
        charges.chunk_by(Self::is_alternative_to)
    }

    /// Each charge, with the index of its entry in a route's `quotas`.
    pub fn indexed(charges: &[Self]) -> impl Iterator<Item = (usize, &Self)> {
        let entries = Self::entries(charges).enumerate();
        entries.flat_map(|(index, entry)| entry.iter().map(move |charge| (index, charge)))
    }
}

section! {
    /// A quota that a route charges, or a choice of one among several.
    stored pub(crate) struct ChargeEntry checked by check_entry {
        /// The quota's name.
        quota: Option<QuotaName> = name(QuotaName::parse).optional("required, except with `by`"),
        /// The class of a request, which chooses one of `quotas`.
        by: Option<ClassSource> = section().optional("none"),
        /// With `by`: the quota of each class. All must have the same unit.
        quotas: BTreeMap<String, QuotaName> = map(parse_part, name(QuotaName::parse), CLASSES_MAX)
            .not_empty("at least one class", "")
            .or_empty("none"),
        /// With `by`: the quota of requests whose class is unlisted or missing.
        default: Option<QuotaName> = name(QuotaName::parse).optional("they get 403"),
        /// The cost of a request in the quota's unit: a number, a reservation that the response settles, or
        /// one of the route's `values`. For a rate limit, at most its smallest burst.
        cost: Cost = CostKind.or_empty("`1`; for tokens and money, what the route's `meter` measures"),
        /// A CEL expression. If it is `false`, the request skips this quota.
        when: Option<ExpressionSource> = text(ExpressionSource::parse).optional("always"),
    }
}

section! {
    /// Where the class of a request comes from.
    stored pub(crate) struct ClassSource {
        /// The name of one of the route's `values`.
        value: String = text(parse_expression_name).required(),
    }
}

fn check_entry(_: &mut Partial<ChargeEntry>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if ["by", "quotas"].iter().all(|key| fields.get(key).is_none()) {
        fields.get_required(diagnostics, "quota");
        if let Some(default) = fields.get("default") {
            default.report_key(diagnostics, "`default`", "it only with `by` and `quotas`");
        }
        return;
    }

    fields.get_required(diagnostics, "by");
    fields.get_required(diagnostics, "quotas");
    if let Some(quota) = fields.get("quota") {
        quota.report_key(diagnostics, "`quota` together with a choice", "only one of them").help =
            Some("write `default` for the quota of the other classes".into());
    }
}

impl ChargeEntry {
    fn of(first: &Charge) -> Self {
        let entry = Self { cost: first.cost.clone(), when: first.when.clone(), ..defaults() };
        match first.choice.as_deref().cloned() {
            None => Self { quota: Some(first.quota.clone()), ..entry },
            Some(QuotaChoice { value, quotas, default }) => {
                Self { by: Some(ClassSource { value }), quotas, default, ..entry }
            }
        }
    }

    /// Several classes may share a quota, which gets one charge.
    fn into_charges(self) -> Vec<Charge> {
        let Self { quota, by, quotas, default, cost, when } = self;
        let choice = by.map(|by| Arc::new(QuotaChoice { value: by.value, quotas, default }));

        let mut names = match &choice {
            Some(choice) => Vec::from_iter(choice.quotas.values().chain(&choice.default).cloned()),
            None => Vec::from_iter(quota),
        };
        names.sort();
        names.dedup();

        let charge = |quota| Charge { quota, cost: cost.clone(), when: when.clone(), choice: choice.clone() };
        names.into_iter().map(charge).collect()
    }
}

pub(crate) fn to_entries(charges: &[Charge]) -> Vec<ChargeEntry> {
    Charge::entries(charges).map(|entry| ChargeEntry::of(&entry[0])).collect()
}

fn from_entries(entries: Vec<ChargeEntry>) -> Vec<Charge> {
    entries.into_iter().flat_map(ChargeEntry::into_charges).collect()
}

/// A list of `per-tenant`, `{quota: per-tenant, cost: 2}` or choices.
pub(crate) struct Charges;

impl Charges {
    fn entries() -> impl Kind<Value = Vec<ChargeEntry>> {
        let short =
            |name: &str| QuotaName::parse(name).map(|it| ChargeEntry { quota: Some(it), ..defaults() });
        list(short_or(name(short), section()), ENTRIES_MAX)
    }
}

impl Kind for Charges {
    type Value = Vec<Charge>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Vec<Charge>> {
        Self::entries().read(value, diagnostics).map(from_entries)
    }

    fn shape(&self) -> Shape {
        Self::entries().shape()
    }

    fn check(&self, charges: &Vec<Charge>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        Self::entries().check(&to_entries(charges), path, findings);
    }
}

/// The canonical JSON has one object for each entry, as a file does.
pub(crate) mod stored {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Charge, ChargeEntry, from_entries, to_entries};

    pub fn serialize<S: Serializer>(charges: &Option<Vec<Charge>>, serializer: S) -> Result<S::Ok, S::Error> {
        charges.as_deref().map(to_entries).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Charge>>, D::Error> {
        let entries = Option::<Vec<ChargeEntry>>::deserialize(deserializer)?;
        if entries.iter().flatten().any(|it| it.quota.is_none() && (it.by.is_none() || it.quotas.is_empty()))
        {
            return Err(D::Error::missing_field("quota"));
        }
        Ok(entries.map(from_entries))
    }
}
