//! Names, units, amounts and calendar periods.

pub mod amount;
pub mod date;
pub mod folding;
pub mod ids;
pub mod period;
pub mod prices;
pub mod printable;
pub mod units;
