//! Messages and records of protocols 4 to 8 keep the bytes that release 75fca20e wrote.

use config::ids::{RouteName, TenantId};
use config::period::{PeriodKind, TimeZone};
use state::accounts::{
    AccountCommand, AccountId, AccountOutcome, AccountsChange, AdjustError, Adjusted, Adjustment,
    AdjustmentKind, CalendarChange, HolderId, Label, Registration, Report, ReportItem,
};
use state::calendar::{MajorityTime, VoterClocks};
use state::idempotency::{IdempotencyChange, IdempotencyKey, IdempotencyStatus, Origin, Selection};
use state::ids::{ClusterTime, Key, LimitId, RaftId, SessionId};
use state::keyring::KeyringChange;
use state::lease::ShareRequest;
use state::rate_shares::{ShareBatch, ShareGroup, ShareItem};
use state::secret::SecretKey;
use state::snapshot::PartV1;
use world::UnixMs;
use world::capacity::Owner;

use super::Released;
use crate::peer::message::accounts::{AccountResponseV1, CommittedV1, ProbeV2};
use crate::peer::message::control::ProbeV1;
use crate::peer::message::log::{CommandV1, MemberV1, StampedV1};
use crate::peer::message::quota::{LeaseErrorV1, LeaseRequestV1, LeaseResponseV1, LimitV1};
use crate::peer::message::rate_shares::{LeaseRequestV2, LeaseResponseV2, ShareOutcomeV1};

const MESSAGES: &str = include_str!("../../../../../tests/data/released/75fca20e/messages.txt");

#[test]
fn owned_idempotency_records_and_purges_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "idempotency");
    let route = || RouteName::parse("r").expect("a route");
    let tenant = TenantId::parse("t").expect("a tenant");
    released.check(Owner::Tenant(tenant.clone()));
    released.check(Owner::Client("c".into()));
    released.check(Owner::Route(route()));
    let key = IdempotencyKey([7; 32]);
    let origin = Origin { route: route(), owner: Owner::Tenant(tenant.clone()) };
    let begin =
        IdempotencyChange::BeginOwned { key, payload: [8; 32], attempt: 1, within_ns: 2, keep_ns: 3, origin };
    released.check_written(&begin);
    let selection = Selection { route: Some(route()), owner: Some(Owner::Tenant(tenant)) };
    released.check(IdempotencyChange::Purge(selection));
    let legacy =
        IdempotencyChange::BeginLegacy { key, payload: [7; 32], attempt: 1, within_ns: 2, keep_ns: 3 };
    released.check_written(&legacy);
    released.check(IdempotencyStatus::ShareFull);
    released.check(IdempotencyStatus::Purged(5));
    let origin = Origin { route: route(), owner: Owner::Route(route()) };
    let part = PartV1::IdempotencyOrigins(vec![(key, origin)]);
    released.check_written(&part);
    released.finish();
}

#[test]
fn a_rotated_cookie_key_keeps_its_bytes() {
    let mut released = Released::section_of(MESSAGES, "cookie-key");
    let key = SecretKey::new([7; 16]);
    released.check_written(&KeyringChange::RotateCookieKey(key));
    released.check_written(&PartV1::CookieKey(key));
    released.finish();
}

#[test]
fn the_settings_of_an_api_key_keep_their_bytes() {
    use config::ids::{KeyName, ModelName, QuotaName};
    use state::keyring::{KeyLimit, KeyUpdate};
    let mut released = Released::section_of(MESSAGES, "api-keys");
    let rate = KeyLimit::Rate(config::quota::Limit { tokens: 1, per_ns: 2, burst: 3 });
    let update = KeyUpdate {
        limits: [(QuotaName::parse("q").expect("a name"), Some(rate))].into(),
        models: Some(Some(vec![ModelName::parse("m").expect("a name")])),
    };
    let settings = update.applied_to(Default::default()).expect("few settings");
    released.check_written(&settings);
    let change = KeyringChange::Update(KeyName::parse("k").expect("a name"), update);
    released.check_written(&change);
    released.finish();
}

#[test]
fn account_commands_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "accounts");
    let key = Key { limit: LimitId(1), tenant: 2, value: 3 };
    let account = AccountId { key, period: PeriodKind::Hour.at(130, &TimeZone::default(), None).into() };
    let registration = Registration { node: RaftId(1), nonce: 2, replaces: Some(HolderId(3)) };
    released.check(AccountCommand::Register(registration));

    let item = ReportItem {
        label: Some(Label::of_tenant("t")),
        used: 4,
        overage: 5,
        lost: 6,
        retained: 7,
        needed: 8,
        needed_min: 9,
        prefetch: 10,
        ..ReportItem::empty(account)
    };
    let report = Report {
        node: RaftId(1),
        holder: HolderId(2),
        seq: 3,
        synced_version: 4,
        settled_until: 5,
        items: vec![item],
        is_last: true,
    };
    released.check(AccountCommand::Report(report));

    let adjust =
        |kind| AccountCommand::Adjust(Adjustment { id: "i".into(), key, label: Label::of_tenant("t"), kind });
    released.check(adjust(AdjustmentKind::Grant(9)));
    released.check(adjust(AdjustmentKind::Reset));
    released.check(AccountCommand::MarkNotified(vec![(account, 80)]));
    let delivered =
        state::accounts::Delivered { account, round: 2, share: 80, has_exhausted: false, has_final: true };
    released.check(AccountCommand::MarkDelivered(vec![delivered]));
    released.check(AccountCommand::Void(LimitId(1), "i".into()));

    let entry = |calendar| {
        let stamped = StampedV1 { term: 1, stamp: 2, document: None, registers: vec![], batches: vec![] };
        CommandV1::Accounts(stamped, AccountsChange { calendar: Some(calendar), commands: vec![] })
    };
    released.check(entry(CalendarChange::Advance(7)));
    released.check(entry(CalendarChange::SetBack(7)));

    let applied = |outcome| {
        AccountResponseV1::Applied(CommittedV1 { index: 9, outcome, unconfirmed: vec!["n".into()] })
    };
    released.check(applied(AccountOutcome::None));
    let adjusted = AccountOutcome::Adjusted(Ok(Adjusted { account, amount: 4, is_repeat: true }));
    released.check(applied(adjusted));
    released.check(applied(AccountOutcome::Adjusted(Err(AdjustError::Conflict))));
    released.check(AccountResponseV1::Error(LeaseErrorV1::Overloaded));
    released.finish();
}

#[test]
fn suspensions_and_scheduled_changes_keep_their_bytes() {
    use state::tenants::{ScheduledChange, Suspension, TenantRecord, TenantUpdate, TenantsChange};

    let mut released = Released::section_of(MESSAGES, "tenants");
    let id = || config::ids::TenantId::parse("t").expect("a tenant");
    let update = TenantUpdate {
        set: TenantRecord::new(id(), None, vec![]),
        removes_plan: true,
        removes_billing_anchor: false,
        removed_limits: vec![],
        expected: Some("v".into()),
    };
    let scheduled = ScheduledChange { at: 7, period_of: Some(LimitId(2)), update: update.clone() };
    released.check(TenantsChange::Merge(vec![update]));
    released.check(TenantsChange::Suspend(id(), Suspension { reason: Some("r".into()) }));
    released.check(TenantsChange::Resume(id()));
    released.check(TenantsChange::Schedule(scheduled.into()));
    released.check(TenantsChange::Unschedule(id()));
    released.finish();
}

#[test]
fn a_content_id_keeps_its_bytes() {
    let mut released = Released::section_of(MESSAGES, "revisions");
    released.check_written(&state::revisions::ChangeKind::Tracked(7));
    released.finish();
}

#[test]
fn commands_for_non_voters_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "non-voters");
    let member = MemberV1 { name: "n".into(), address: "a".into() };
    released.check(CommandV1::AdmitNonVoter(member));
    released.check(CommandV1::RemoveNonVoters(vec![RaftId::non_voter(7)]));
    released.finish();
}

#[test]
fn clock_reports_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "clocks");
    let probe = ProbeV1 { node: 1, revision: 2, problem: None, applied: 3 };
    released.check(ProbeV2 { probe, wall: UnixMs(4) });
    let majority = Some(MajorityTime { reached: 1, not_passed: 2 });
    let clocks = VoterClocks { majority, voters: vec![("n".into(), Some(UnixMs(3)))] };
    released.check(Some(clocks));
    released.finish();
}

#[test]
fn rate_shares_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "rate-shares");
    let key = Key { limit: LimitId(1), tenant: 2, value: 3 };
    let leases = LeaseRequestV1 { session: 1, seq: 2, items: vec![] };
    let shares = Some(vec![ShareRequest { key, spent: 4, parts_min: 5, parts_max: 6 }]);
    released.check(LeaseRequestV2 { leases, shares });

    let leases = LeaseResponseV1::Reply { session: 1, seq: 2, items: vec![] };
    let group = ShareGroup { session: SessionId(1), since: ClusterTime(2) };
    let grants = vec![None, Some((4, LimitV1 { tokens: 5, per_ns: 6, burst: 7 }))];
    let shares = Some(ShareOutcomeV1 { group, ttl_ns: 3, grants });
    released.check(LeaseResponseV2 { leases, in_shares: vec![9], shares });

    let stamped = StampedV1 { term: 1, stamp: 2, document: None, registers: vec![], batches: vec![] };
    let shares = ShareBatch { ttl_ns: 9, items: vec![ShareItem { key, spent: 4, parts: 5 }] };
    released.check(CommandV1::RateShares(stamped, None, vec![Some(shares)]));
    released.finish();
}
