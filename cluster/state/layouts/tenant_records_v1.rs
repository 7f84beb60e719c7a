//! The encoding of tenant records in protocol 3, which has neither amounts nor billing anchors. For
//! `#[serde(with)]`.

use std::borrow::Cow;

use config::ids::{PlanName, QuotaName, TenantId};
use config::quota::Limit;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::tenants::TenantRecord;

#[derive(Serialize, Deserialize)]
struct TenantRecordV1<'a> {
    id: Cow<'a, TenantId>,
    plan: Cow<'a, Option<PlanName>>,
    limits: Cow<'a, [(QuotaName, Limit)]>,
}

pub fn serialize<S: Serializer>(records: &[TenantRecord], serializer: S) -> Result<S::Ok, S::Error> {
    if records.iter().any(TenantRecord::needs_v2) {
        return Err(serde::ser::Error::custom(
            "this encoding of a tenant record has no amounts or billing anchor",
        ));
    }
    serializer.collect_seq(records.iter().map(|record| TenantRecordV1 {
        id: Cow::Borrowed(&record.id),
        plan: Cow::Borrowed(&record.plan),
        limits: Cow::Borrowed(&record.limits),
    }))
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<TenantRecord>, D::Error> {
    let records = Vec::<TenantRecordV1<'_>>::deserialize(deserializer)?.into_iter();
    let convert = |record: TenantRecordV1<'_>| {
        TenantRecord::new(record.id.into_owned(), record.plan.into_owned(), record.limits.into_owned())
    };
    Ok(records.map(convert).collect())
}
