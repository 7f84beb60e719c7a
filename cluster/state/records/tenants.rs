//! Tenant records: a tenant's plan, its own limits and its billing anchor. They are not part of the gateway
//! configuration, so adding one is a single small log entry, however many exist.
//!
//! A record overrides the configuration's entry for the same tenant.

mod closure;
mod effective;
mod index;
mod pending_renames;
mod rename;
mod status;
mod timetable;
mod update;

use std::sync::Arc;

use config::amount::Amount;
use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, QuotaName, TenantId};
use config::period::BillingAnchor;
use config::protocol::{Feature, ProtocolVersion};
use config::quota::{Limit, LimitValue, Tenant};
use serde::{Deserialize, Serialize};

pub use self::closure::PeriodClosure;
pub use self::effective::EffectiveTenant;
use self::index::RecordIndex;
pub use self::index::{TenantGroups, TenantReferences};
pub(crate) use self::pending_renames::PendingRenames;
pub use self::status::{ScheduledChange, Suspension, TenantStatus};
use self::timetable::Timetable;
pub use self::timetable::{PeriodEndPass, Slot};
pub use self::update::TenantUpdate;
use super::{EntryContext, Parts, Record};
use crate::accounts::CloseError;
use crate::digest::Digester;
use crate::ledger::key::tenant_hash;
use crate::paged::{PageKey, Paged, mixed};
use crate::snapshot::{PART_MAX, PartV1, in_parts};

/// A page of a full table has about 30 tenants.
const PAGES: usize = 1 << 15;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantRecord {
    /// The tenant, as its tokens name it.
    pub id: TenantId,
    /// The plan's [original name](config::quota::Plan::original_name), so that a rename changes no record.
    pub plan: Option<PlanName>,
    /// Its rate limits, sorted by quota. They override the plan's limits.
    pub limits: Vec<(QuotaName, Limit)>,
    /// Likewise, its limits in calendar quotas and concurrency limits.
    pub amounts: Vec<(QuotaName, Amount)>,
    pub billing_anchor: Option<BillingAnchor>,
}

impl TenantRecord {
    /// A record without amounts and without a billing anchor.
    pub fn new(id: TenantId, plan: Option<PlanName>, limits: Vec<(QuotaName, Limit)>) -> Self {
        Self { id, plan, limits, amounts: Vec::new(), billing_anchor: None }
    }

    /// The record for an entry that calls its plan as `document` does.
    pub fn of_entry(mut entry: Tenant, document: &GatewayConfiguration) -> Self {
        entry.plan = entry.plan.map(|name| document.original_plan_name(&name).clone());
        entry.into()
    }

    /// A copy to show to an operator, which calls the plan as `document` does.
    #[must_use]
    pub fn with_current_plan_name(&self, document: &GatewayConfiguration) -> Self {
        let plan = self.plan.as_ref().map(|original| document.current_plan_name(original).clone());
        Self { plan, ..self.clone() }
    }

    /// Its own limit for a quota.
    pub fn limit(&self, quota: &QuotaName) -> Option<LimitValue> {
        fn find<T: Copy + Into<LimitValue>>(
            limits: &[(QuotaName, T)],
            quota: &QuotaName,
        ) -> Option<LimitValue> {
            limits.binary_search_by(|(name, _)| name.cmp(quota)).ok().map(|index| limits[index].1.into())
        }
        find(&self.limits, quota).or_else(|| find(&self.amounts, quota))
    }

    /// Its own limits of both kinds.
    pub fn all_limits(&self) -> impl Iterator<Item = (&QuotaName, LimitValue)> {
        let rates = self.limits.iter().map(|(quota, limit)| (quota, LimitValue::Rate(*limit)));
        rates.chain(self.amounts.iter().map(|(quota, amount)| (quota, LimitValue::Amount(*amount))))
    }

    /// Whether it has settings that [`TenantsChange::Set`] cannot hold.
    pub(crate) fn needs_v2(&self) -> bool {
        !self.amounts.is_empty() || self.billing_anchor.is_some()
    }

    fn has_unlimited(&self) -> bool {
        self.amounts.iter().any(|(_, amount)| *amount == Amount::Unlimited)
    }

    fn digest(&self) -> u64 {
        let mut digester = Digester::new();
        digester.bytes(self.id.as_str().as_bytes());
        digester.bytes(self.plan.as_ref().map_or("", PlanName::as_str).as_bytes());
        for (quota, limit) in &self.limits {
            digester.bytes(quota.as_str().as_bytes());
            digester.number(limit.tokens).number(limit.per_ns).number(limit.burst);
        }
        for (quota, amount) in &self.amounts {
            digester.bytes(quota.as_str().as_bytes()).bytes(amount.to_string().as_bytes());
        }
        if let Some(anchor) = self.billing_anchor {
            digester.bytes(anchor.to_string().as_bytes());
        }
        digester.finish()
    }
}

/// It keeps the name of the plan; see [`TenantRecord::of_entry`].
impl From<Tenant> for TenantRecord {
    fn from(Tenant { id, plan, limits, billing_anchor }: Tenant) -> Self {
        let mut record = Self { billing_anchor, ..Self::new(id, plan, Vec::new()) };
        for (quota, limit) in limits {
            match limit {
                LimitValue::Rate(limit) => record.limits.push((quota, limit)),
                LimitValue::Amount(amount) => record.amounts.push((quota, amount)),
            }
        }
        record
    }
}

impl PageKey for TenantId {
    fn number(&self) -> u64 {
        Digester::new().bytes(self.as_str().as_bytes()).finish()
    }
}

/// A change to the records. Applying it twice has the same effect as applying it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenantsChange {
    /// Adds or replaces records, atomically. They have no amounts and no billing anchors; see
    /// [`TenantsChange::set`].
    Set(#[serde(with = "crate::layouts::tenant_records_v1")] Vec<TenantRecord>),
    /// Removes records and scheduled changes, if they exist. Suspensions stay.
    Remove(Vec<TenantId>),
    /// Like `Set`, for any records.
    SetV2(Vec<TenantRecord>),
    /// Applies updates of distinct tenants, atomically.
    Merge(Vec<TenantUpdate>),
    Suspend(TenantId, Suspension),
    Resume(TenantId),
    /// Adds to the tenant's scheduled change. Before [`Feature::MergedSchedules`], it replaces that.
    Schedule(Arc<ScheduledChange>),
    Unschedule(TenantId),
    ClosePeriod(Arc<PeriodClosure>),
}

impl TenantsChange {
    /// Maximum number of tenants per change, which is one log entry.
    pub const TENANTS_MAX: usize = 250;

    /// Adds or replaces records, in the shortest encoding that can hold them.
    pub fn set(records: Vec<TenantRecord>) -> Self {
        if records.iter().any(TenantRecord::needs_v2) { Self::SetV2(records) } else { Self::Set(records) }
    }

    /// Splits records into changes of at most [`Self::TENANTS_MAX`]. They are sorted so that each change
    /// touches few pages of the limit table, because the old pages stay in memory until the sweep has passed.
    pub fn in_parts(mut records: Vec<TenantRecord>, secret: &[u8; 16]) -> Vec<Self> {
        records.sort_by_cached_key(|record| mixed(tenant_hash(secret, record.id.as_str())));
        records.chunks(Self::TENANTS_MAX).map(|part| Self::set(part.to_vec())).collect()
    }

    pub fn ids(&self) -> Vec<&TenantId> {
        match self {
            Self::Set(records) | Self::SetV2(records) => records.iter().map(|record| &record.id).collect(),
            Self::Remove(ids) => ids.iter().collect(),
            Self::Merge(updates) => updates.iter().map(|update| &update.set.id).collect(),
            Self::Suspend(id, _) | Self::Resume(id) | Self::Unschedule(id) => vec![id],
            Self::ClosePeriod(closure) => vec![&closure.tenant],
            Self::Schedule(change) => vec![&change.update.set.id],
        }
    }
}

/// Why a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TenantsError {
    #[error(
        "The change has {found} tenants, but at most {} are allowed at once.",
        TenantsChange::TENANTS_MAX
    )]
    TooManyAtOnce { found: usize },
    #[error(
        "The limit of {limit} tenant records is reached. Remove the records of tenants that use the default \
         limits.",
        limit = .capacity.0
    )]
    Full { capacity: TenantCapacity },
    #[error("Tenant {0} has a limit whose rate or burst is out of range.")]
    BadLimit(TenantId),
    #[error(
        "The settings of tenant {0} do not have the expected version, so nothing was changed. `quorumgate \
         tenant show` prints the current settings and their version."
    )]
    Stale(TenantId),
    #[error("Plan \"{0}\" is no longer in the gateway configuration.")]
    UnknownPlan(PlanName),
    #[error("The reason may have at most {} bytes.", Suspension::REASON_BYTES_MAX)]
    ReasonTooLong,
    #[error("Quota \"{0}\" is no longer in the gateway configuration.")]
    UnknownQuota(QuotaName),
    #[error(
        "Tenant {0} has just got a scheduled change for another time, so nothing was changed. `quorumgate \
         tenant show` prints it."
    )]
    OtherSchedule(TenantId),
    #[error(transparent)]
    Close(#[from] CloseError),
}

/// The most tenant records that a cluster can hold. As many tenants can have a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TenantCapacity(pub usize);

impl TenantCapacity {
    pub const MAX: Self = Self(1_000_000);

    /// Checks that `new` further records fit into a cluster that has `used`.
    ///
    /// # Errors
    /// They do not.
    pub fn check(self, used: usize, new: usize) -> Result<(), TenantsError> {
        // Scheduled changes may have added records beyond the bound.
        if new > 0 && used + new > self.0 { Err(TenantsError::Full { capacity: self }) } else { Ok(()) }
    }
}

/// All records. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenants {
    records: Paged<TenantId, Arc<TenantRecord>>,
    count: usize,
    statuses: Paged<TenantId, TenantStatus>,
    status_count: usize,
    timetable: Timetable,
    pub(crate) period_end_pass: Option<PeriodEndPass>,
    pub(crate) pending_renames: PendingRenames,
    index: RecordIndex,
    /// The records with a limit of `unlimited`.
    unlimited_count: usize,
    /// Wrapping sum of the digests of the records and statuses.
    digest: u64,
    pub(crate) changed_at: u64,
}

impl Default for Tenants {
    fn default() -> Self {
        Self {
            records: Paged::new(PAGES),
            count: 0,
            statuses: Paged::new(PAGES),
            status_count: 0,
            timetable: Timetable::default(),
            period_end_pass: None,
            pending_renames: PendingRenames::default(),
            index: RecordIndex::default(),
            unlimited_count: 0,
            digest: 0,
            changed_at: 0,
        }
    }
}

impl Tenants {
    /// The log index of the last change, or 0 if there was none.
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    /// Whether any record has a limit of `unlimited`.
    pub fn has_unlimited(&self) -> bool {
        self.unlimited_count > 0
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn get(&self, id: &TenantId) -> Option<&Arc<TenantRecord>> {
        self.records.get(id)
    }

    /// All records, in no particular order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<TenantRecord>> {
        self.records.iter().map(|(_, record)| record)
    }

    fn check_records(&self, records: &[TenantRecord], capacity: TenantCapacity) -> Result<(), TenantsError> {
        if records.len() > TenantsChange::TENANTS_MAX {
            return Err(TenantsError::TooManyAtOnce { found: records.len() });
        }
        let is_bad = |record: &&TenantRecord| !record.limits.iter().all(|(_, limit)| limit.is_valid());
        if let Some(bad) = records.iter().find(is_bad) {
            return Err(TenantsError::BadLimit(bad.id.clone()));
        }
        let new = records.iter().filter(|record| self.records.get(&record.id).is_none()).count();
        capacity.check(self.count, new)
    }

    fn put_all(&mut self, records: &[TenantRecord], capacity: TenantCapacity) -> Result<(), TenantsError> {
        self.check_records(records, capacity)?;
        for record in records {
            self.put(record.clone());
            self.edit_status(&record.id, |status| status.undo = None);
        }
        Ok(())
    }

    fn put(&mut self, mut record: TenantRecord) {
        if let Some(old) = self.records.get(&record.id) {
            // The table and the index keep their copy of the ID.
            record.id = old.id.clone();
        }
        self.index.share_names(&mut record);
        record.limits.shrink_to_fit();
        record.amounts.shrink_to_fit();

        self.digest = self.digest.wrapping_add(record.digest());
        self.count += 1;
        self.unlimited_count += usize::from(record.has_unlimited());

        let record = Arc::new(record);
        let old = self.records.set(record.id.clone(), Arc::clone(&record));
        self.index.update_record(&record.id, old.as_deref(), Some(&record));
        if let Some(old) = old {
            self.subtract_from_totals(&old);
        }
    }

    fn take(&mut self, id: &TenantId) {
        if let Some(record) = self.records.remove(id) {
            self.index.update_record(id, Some(&record), None);
            self.subtract_from_totals(&record);
        }
    }

    fn subtract_from_totals(&mut self, record: &TenantRecord) {
        self.digest = self.digest.wrapping_sub(record.digest());
        self.count -= 1;
        self.unlimited_count -= usize::from(record.has_unlimited());
    }
}

impl Record for Tenants {
    type Change = TenantsChange;
    type Outcome = Result<(), TenantsError>;

    fn apply(&mut self, change: &TenantsChange, entry: EntryContext) -> Result<(), TenantsError> {
        let capacity = entry.old_rules().tenant_capacity();
        match change {
            TenantsChange::Set(records) | TenantsChange::SetV2(records) => self.put_all(records, capacity)?,
            TenantsChange::Remove(ids) => {
                for id in ids {
                    self.take(id);
                    self.edit_status(id, |status| {
                        *status =
                            TenantStatus { suspension: status.suspension.take(), ..TenantStatus::default() };
                    });
                }
            }
            TenantsChange::Merge(_) => unreachable!("`Tenants::resolve` replaces it"),
            TenantsChange::ClosePeriod(_) => unreachable!("`State::close_period` applies it"),
            TenantsChange::Suspend(id, suspension) => {
                if suspension.reason.as_ref().is_some_and(|it| it.len() > Suspension::REASON_BYTES_MAX) {
                    return Err(TenantsError::ReasonTooLong);
                }
                self.check_room_for_status(id, capacity)?;
                self.edit_status(id, |status| status.suspension = Some(suspension.clone()));
            }
            TenantsChange::Resume(id) => self.edit_status(id, |status| status.suspension = None),
            TenantsChange::Schedule(change) => {
                let record = &change.update.set;
                self.check_records(std::slice::from_ref(record), capacity)?;
                self.check_room_for_status(&record.id, capacity)?;
                let merged = if entry.protocol.supports(Feature::MergedSchedules) {
                    Arc::new(self.with_pending(change)?)
                } else {
                    Arc::clone(change)
                };
                self.edit_status(&record.id, |status| status.scheduled = Some(merged));
            }
            TenantsChange::Unschedule(id) => self.edit_status(id, |status| status.scheduled = None),
        }

        self.changed_at = entry.index;
        Ok(())
    }

    fn digest(&self, into: &mut Digester) {
        if self.changed_at > 0 {
            into.number(self.changed_at).number(self.count as u64).number(self.digest);
            into.unless_default(&self.period_end_pass).unless_default(&self.pending_renames.to_vec());
        }
    }

    fn parts(&self) -> Parts<'_> {
        let at = self.changed_at;
        // Stores the index even if no record is left.
        let changed = (at > 0).then(Vec::new);
        let records = in_parts(self.all().map(|record| TenantRecord::clone(record)), PART_MAX);
        let records = changed.into_iter().chain(records).map(move |records| {
            if records.iter().any(TenantRecord::needs_v2) {
                PartV1::TenantRecordsV2(at, records)
            } else {
                PartV1::TenantRecords(at, records)
            }
        });
        let statuses = in_parts(self.statuses().cloned(), PART_MAX).map(PartV1::TenantStatuses);
        let period_end_pass = self.period_end_pass.clone().map(PartV1::PeriodEndPass);
        let renames =
            in_parts(self.pending_renames.to_vec().into_iter(), PART_MAX).map(PartV1::PendingRenames);
        Box::new(records.chain(statuses).chain(period_end_pass).chain(renames))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        if let PartV1::PeriodEndPass(pass) = part {
            self.period_end_pass = Some(pass);
            return None;
        }
        if let PartV1::PendingRenames(renames) = part {
            self.pending_renames = self.pending_renames.to_vec().into_iter().chain(renames).collect();
            return None;
        }
        if let PartV1::TenantStatuses(statuses) = part {
            statuses.into_iter().for_each(|(id, status)| self.edit_status(&id, |stored| *stored = status));
            return None;
        }
        let (PartV1::TenantRecords(at, records) | PartV1::TenantRecordsV2(at, records)) = part else {
            return Some(part);
        };
        records.into_iter().for_each(|record| self.put(record));
        self.changed_at = at;
        None
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use config::ids::ModelName;

    use super::*;
    use crate::codec::{decode, encode};

    fn document() -> GatewayConfiguration {
        let text = "
upstreams: {}
routes: []
models: {small: {max_input_tokens: 9}, large: {max_input_tokens: 9}}
quotas: {monthly: {key: tenant, limit: 10, period: month}}
plans: {gold: {limits: {monthly: 20}, models: small}}
tenants: {acme: {plan: gold, limits: {monthly: 30}, billing_anchor: 2026-01-31}}";
        config::gateway::parse(text).expect("it is valid").value
    }

    /// The record that equals the entry of `acme`.
    fn extended() -> TenantRecord {
        document().tenants.remove(0).into()
    }

    fn plain() -> TenantRecord {
        TenantRecord::new(extended().id, extended().plan, Vec::new())
    }

    fn with_record(record: TenantRecord) -> Tenants {
        let mut tenants = Tenants { changed_at: 1, ..Tenants::default() };
        tenants.put(record);
        tenants
    }

    #[test]
    fn only_records_with_amounts_or_an_anchor_use_the_new_encodings() {
        for (record, is_new) in [(plain(), false), (extended(), true)] {
            let change = TenantsChange::set(vec![record.clone()]);
            assert_eq!(matches!(change, TenantsChange::SetV2(_)), is_new);
            let bytes = encode(&change);
            assert_eq!(decode(&bytes).ok(), Some(change));
            let tenants = with_record(record);
            assert_eq!(tenants.parts().any(|part| matches!(part, PartV1::TenantRecordsV2(..))), is_new);
            let mut restored = Tenants::default();
            for part in tenants.parts() {
                let bytes = encode(&part);
                assert_eq!(restored.restore(decode(&bytes).expect("it is decodable")), None);
            }
            assert_eq!(restored, tenants);
        }
        assert!(serde_json::to_vec(&TenantsChange::Set(vec![extended()])).is_err(), "it would lose settings");
    }

    #[test]
    fn the_number_of_records_is_bounded() {
        let check =
            |count| Tenants { count, ..Tenants::default() }.check_records(&[plain()], TenantCapacity::MAX);

        assert_eq!(check(999_999), Ok(()));
        let error = check(1_000_000).expect_err("it is full").to_string();
        assert!(error.contains("limit of 1000000"), "{error}");
    }

    #[test]
    fn the_index_follows_records_and_scheduled_changes() {
        let counts = |it: &TenantReferences| {
            let plans = it.by_plan.counts().map(|(plan, count)| format!("{plan}={count}"));
            Vec::from_iter(plans.chain(it.by_quota.counts().map(|(quota, count)| format!("{quota}={count}"))))
        };
        let acme = plain().id;
        let other = TenantId::parse("abc").expect("an ID");
        let mut tenants = with_record(extended());

        tenants.put(TenantRecord { id: other.clone(), ..plain() });
        assert_eq!(counts(tenants.record_references()), ["gold=2", "monthly=1"]);
        assert!(tenants.ids_from(std::ops::Bound::Unbounded).eq([&other, &acme]));

        tenants.put(TenantRecord { plan: None, ..plain() });
        let change = ScheduledChange { at: Default::default(), period_of: None, update: update(extended()) };
        tenants.edit_status(&acme, |status| status.scheduled = Some(Arc::new(change)));
        assert_eq!(counts(tenants.record_references()), ["gold=1"]);
        assert_eq!(counts(tenants.scheduled_references()), ["gold=1", "monthly=1"]);

        tenants.edit_status(&acme, |status| status.scheduled = None);
        [acme, other].iter().for_each(|id| tenants.take(id));
        assert_eq!(tenants.index, RecordIndex::default());
    }

    #[test]
    fn the_digest_covers_amounts_and_the_anchor() {
        let records = [
            plain(),
            extended(),
            TenantRecord { billing_anchor: None, ..extended() },
            TenantRecord { amounts: Vec::new(), ..extended() },
        ];
        assert_eq!(std::collections::BTreeSet::from(records.map(|record| record.digest())).len(), 4);
    }

    #[test]
    fn a_record_replaces_the_entry_but_a_limit_of_another_kind_is_ignored() {
        let document = document();
        let quota = &document.quotas[0];
        let resolve = |tenants: Tenants| {
            let tenant = tenants.effective(&document, &plain().id);
            let allows = |model| tenant.allows_model(&ModelName::parse(model).expect("a valid name"));
            assert!(allows("small") && !allows("large"));
            (tenant.limit(quota).to_string(), tenant.billing_anchor().map(BillingAnchor::day))
        };
        assert_eq!(resolve(Tenants::default()), ("30".to_owned(), Some(31)));
        assert_eq!(resolve(with_record(extended())), ("30".to_owned(), Some(31)));
        assert_eq!(resolve(with_record(plain())), ("20".to_owned(), None));
        let limits = vec![(quota.name.clone(), Limit { tokens: 1, per_ns: 1, burst: 1 })];
        assert_eq!(resolve(with_record(TenantRecord { limits, ..plain() })), ("20".to_owned(), None));
    }

    fn update(set: TenantRecord) -> TenantUpdate {
        TenantUpdate {
            set,
            removes_plan: false,
            removes_billing_anchor: false,
            removed_limits: Vec::new(),
            expected: None,
        }
    }

    #[test]
    fn an_update_starts_from_the_record_or_else_the_entry_and_keeps_limits_of_removed_quotas() {
        let merge = |tenants| update(plain()).merge(&tenants, &document());
        assert_eq!(merge(Tenants::default()), extended());
        let rate = |name| (QuotaName::parse(name).expect("a name"), Limit { tokens: 1, per_ns: 1, burst: 1 });
        let merged = merge(with_record(TenantRecord::new(plain().id, None, vec![rate("gone")])));
        assert_eq!(merged.limits, [vec![rate("gone")], plain().limits].concat());
    }

    #[test]
    fn an_update_is_rejected_if_its_plan_was_removed_meanwhile() {
        let change = TenantsChange::Merge(vec![update(plain())]);
        let resolved = Tenants::default().resolve(&change, &GatewayConfiguration::default());
        assert_matches!(resolved, Err(TenantsError::UnknownPlan(_)));
    }
}
