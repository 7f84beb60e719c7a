//! Rate limits, calendar quotas and LLM budgets.

mod calendar_quotas;
mod classes;
mod exact_rate_limits;
mod five_nodes;
mod fixed_windows;
mod key_flood;
mod llm_budgets;
mod llm_meter;
mod ordinary_limits;
mod overdraft;
mod patterns;
mod quota_durability;
mod quota_keys;
mod quota_renames;
mod quota_service;
mod suspension;
mod tenants;
