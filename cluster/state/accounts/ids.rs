//! Identifiers of accounts, periods and holders.

use std::fmt;
use std::str::FromStr;

use config::period::{Period, PeriodKind};
use serde::{Deserialize, Serialize};

use crate::digest::Digester;
use crate::ids::{Key, LimitId};
use crate::paged::PageKey;

/// Minutes since the Unix epoch.
pub type Minute = u32;

/// Identifies one gateway process. Assigned by the ledger, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HolderId(pub u64);

/// The bounds and the name of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeriodId {
    start: Minute,
    /// In minutes, or 0 if the period has no end.
    length: u32,
    /// [`Period::id`] − `start`.
    name_offset: i16,
}

impl PeriodId {
    /// The only period of prepaid credit, and of a concurrency limit. It sorts before all other periods.
    pub const ENDLESS: Self = Self { start: 0, length: 0, name_offset: 0 };

    pub fn start(self) -> Minute {
        self.start
    }

    /// The first minute of the next period. `None` for [`PeriodId::ENDLESS`].
    pub fn end(self) -> Option<Minute> {
        if self.length > 0 { Some(self.start.saturating_add(self.length)) } else { None }
    }

    pub fn has_ended_by(self, minute: Minute) -> bool {
        self.end().is_some_and(|end| end <= minute)
    }

    /// The period, given the kind of its quota.
    pub fn to_period(self, kind: PeriodKind) -> Period {
        Period { kind, id: self.name(), start: self.start, end: self.end().unwrap_or(Minute::MAX) }
    }

    /// See [`Period::id`].
    pub(super) fn name(self) -> u32 {
        self.start.saturating_add_signed(self.name_offset.into())
    }

    /// The same period with another end.
    pub(super) fn ending_at(self, end: Minute) -> Self {
        Self { length: end.saturating_sub(self.start).max(1), ..self }
    }

    /// Packs the period into 64 bits. Only the low 16 bits of the length fit, which suffice for a month.
    pub(super) fn to_bits(self) -> u64 {
        u64::from(self.start) << 32 | u64::from(self.length as u16) << 16 | u64::from(self.name_offset as u16)
    }

    fn from_bits(bits: u64, length_high: u32) -> Self {
        let length = length_high << 16 | u32::from((bits >> 16) as u16);
        Self { start: (bits >> 32) as u32, length, name_offset: bits as i16 }
    }
}

impl From<Period> for PeriodId {
    fn from(period: Period) -> Self {
        if period.kind == PeriodKind::Never {
            return Self::ENDLESS;
        }

        let length = period.end.saturating_sub(period.start).max(1);
        // No time zone is 2^15 minutes from UTC.
        let name_offset = i16::try_from(i64::from(period.id) - i64::from(period.start)).unwrap_or(0);
        Self { start: period.start, length, name_offset }
    }
}

/// One quota key in one period. Its string form is opaque, and serves as a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountId {
    pub key: Key,
    pub period: PeriodId,
}

impl AccountId {
    /// The ID of its usage row, 32 hexadecimal digits. Billing systems deduplicate by it, so it must never
    /// change.
    pub fn row_id(self) -> String {
        let half = |salt| {
            let mut digester = Digester::new();
            self.digest(digester.number(salt));
            digester.finish()
        };
        format!("{:016x}{:016x}", half(0), half(1))
    }

    fn numbers(self) -> [u64; 4] {
        [self.key.limit.0, self.key.tenant, self.key.value, self.period.to_bits()]
    }

    pub(crate) fn digest(self, into: &mut Digester) {
        for number in self.numbers() {
            into.number(number);
        }
    }
}

/// All periods of a key are on one page.
impl PageKey for AccountId {
    fn number(&self) -> u64 {
        self.key.limit.0 ^ self.key.value
    }
}

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.numbers().iter().try_for_each(|number| write!(f, "{number:016x}"))?;

        // The length of a long period, such as a year, does not fit `to_bits` and needs a 65th digit.
        match self.period.length >> 16 {
            0 => Ok(()),
            length_high => write!(f, "{length_high:x}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an account ID consists of 64 or 65 hexadecimal digits")]
pub struct BadAccountId;

impl FromStr for AccountId {
    type Err = BadAccountId;

    fn from_str(text: &str) -> Result<Self, BadAccountId> {
        if !(64..=65).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(BadAccountId);
        }

        let number = |at: usize| u64::from_str_radix(&text[at..at + 16], 16).map_err(|_| BadAccountId);
        let key = Key { limit: LimitId(number(0)?), tenant: number(16)?, value: number(32)? };
        let length_high = u32::from_str_radix(&text[64..], 16).unwrap_or(0);
        Ok(Self { key, period: PeriodId::from_bits(number(48)?, length_high) })
    }
}
