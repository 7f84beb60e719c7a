//! Bounds the work of expressions. It counts operations and never reads a clock, so that all nodes reach the
//! same result for a request.
//!
//! A unit is at most about a nanosecond in an optimized build. Each allocated byte costs at least one unit,
//! so the budget bounds memory too.

use crate::error::Reason;

/// A larger body must be parsed and evaluated off the worker, because the budget grows with it.
pub const INLINE_BODY_BYTES_MAX: usize = 16 << 10;

/// For each expression, over all of its loops.
pub(crate) const ITERATIONS_MAX: usize = 10_000;

/// The cost of evaluating a node of the tree, or of visiting an element.
pub(crate) const STEP: usize = 40;
/// The cost of an operation that allocates, such as a call to the library.
pub(crate) const CALL: usize = 400;
/// How many bytes are compared or counted for one unit.
pub(crate) const COMPARED_BYTES: usize = 8;

const UNITS_WITHOUT_BODY: usize = 4_000_000;
const UNITS_PER_BODY_BYTE: usize = 32;
const UNITS_MAX: usize = 64_000_000;

pub(crate) struct Budget {
    units: usize,
}

impl Budget {
    pub(crate) fn new(body_bytes: usize) -> Self {
        let units = body_bytes.saturating_mul(UNITS_PER_BODY_BYTE).saturating_add(UNITS_WITHOUT_BODY);
        Self { units: units.min(UNITS_MAX) }
    }

    /// After one charge has failed, all later ones fail.
    #[inline]
    pub(crate) fn charge(&mut self, units: usize) -> Result<(), Reason> {
        self.units = self.units.saturating_sub(units);
        if self.units == 0 { Err(Reason::TooMuchWork) } else { Ok(()) }
    }

    /// Charges for sorting `count` keys with a total length of `bytes`.
    pub(crate) fn charge_sorting(&mut self, count: usize, bytes: usize) -> Result<(), Reason> {
        let rounds = count.max(2).ilog2() as usize;
        self.charge(CALL + rounds * (count * STEP + bytes / COMPARED_BYTES))
    }
}
