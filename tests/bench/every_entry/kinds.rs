//! Lists the kinds of log entries. A new variant of a command does not compile until it is listed here, and
//! the benchmark then fails until it applies one.

use state::accounts::{AccountCommand, CalendarChange};
use state::certificates::CertificateChange;
use state::command::{Command, Stamped};
use state::idempotency::IdempotencyChange;
use state::keyring::KeyringChange;
use state::tenants::TenantsChange;

trait Variant {
    fn name(&self) -> &'static str;
}

macro_rules! variants {
    ($($type:ident: [$($variant:ident),+ $(,)?],)+) => {
        const VARIANTS: &[&str] = &[$($(concat!(stringify!($type), "::", stringify!($variant)),)+)+];

        $(impl Variant for $type {
            fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => concat!(stringify!($type), "::", stringify!($variant)),)+
                }
            }
        })+
    };
}

variants! {
    Command: [
        Stamped, Bootstrap, Admit, BeginMemberChange, FinishMemberChange, Keyring, Idempotency, SetProtocol,
        Confirm, Audit, Contract, AdmitNonVoter, RemoveNonVoters, Certificates, EndpointSets, PurgeCache,
    ],
    KeyringChange: [
        Create, Rotate, Delete, Used, Revoke, Restore, RotateCookieKey, Operator, CreateWith, Update,
        AddProvisioner, Import, Edit, RevokeSecret, RevokeKeys,
    ],
    TenantsChange: [Set, Remove, SetV2, Merge, Suspend, Resume, Schedule, Unschedule, ClosePeriod],
    AccountCommand: [
        Register, Report, Adjust, MarkNotified, MarkDelivered, Void, LocalReport, Recall, KeyedReport,
    ],
    CalendarChange: [Advance, SetBack, CatchUp],
    IdempotencyChange: [Begin, Complete, Release, BeginOwned, Purge, BeginLegacy, BeginWithCredentials],
    CertificateChange: [Put, Remove, AcmeClient, AcmeHost, ForgetAcmeHost],
}

/// The parts of a stamped entry that have no variants.
const PARTS: [&str; 6] = ["configuration", "sessions", "leases", "rate shares", "draws", "constraints"];

pub fn all() -> impl Iterator<Item = &'static str> {
    VARIANTS.iter().copied().chain(PARTS)
}

pub fn of(command: &Command) -> Vec<&'static str> {
    let mut kinds = vec![command.name()];
    match command {
        Command::Stamped(stamped) => kinds.extend(of_stamped(stamped)),
        Command::Keyring(change) => kinds.push(change.name()),
        Command::Idempotency(change) => kinds.push(change.name()),
        Command::Certificates(change) => kinds.push(change.name()),
        _ => {}
    }
    kinds
}

fn of_stamped(stamped: &Stamped) -> Vec<&'static str> {
    let Stamped { term: _, stamp: _, document, tenants, accounts, registers, batches, draws, approvals } =
        stamped;

    let mut kinds = Vec::from_iter(tenants.as_ref().map(Variant::name));
    if let Some(change) = accounts {
        kinds.extend(change.calendar.as_ref().map(Variant::name));
        kinds.extend(change.commands.iter().map(Variant::name));
    }

    let has_parts = [
        document.is_some(),
        !registers.is_empty(),
        batches.iter().any(|batch| !batch.items.is_empty()),
        stamped.has_shares(),
        !draws.reports.is_empty(),
        !draws.constrained.is_empty() || !approvals.constrained.is_empty(),
    ];
    for (part, is_present) in PARTS.into_iter().zip(has_parts) {
        if is_present {
            kinds.push(part);
        }
    }
    kinds
}
