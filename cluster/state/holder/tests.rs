//! Both halves of the account protocol in a closed loop.

mod billing;
mod faults;
mod rig;
mod scenarios;
