//! Both halves of the account protocol in a closed loop.

mod billing;
mod busy_keys;
mod closed_period_model;
mod credit;
mod fast_path;
mod faults;
mod outages;
mod overdraft;
mod overdraft_model;
mod prefetch;
mod queue;
mod rig;
mod scenarios;
mod short_periods;
mod subscriptions;
