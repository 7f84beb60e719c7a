use bytes::Bytes;

use super::messages::{RateLimitRequest, TimeUnit};
use super::status::in_time_units;
use crate::pipeline::quota_service::grpc::decode;

#[test]
fn a_body_must_be_one_uncompressed_message() {
    let decoded = |body: &'static [u8]| {
        decode::<RateLimitRequest>(Bytes::from_static(body)).map(|it| it.hits_addend).map_err(|it| it.slug())
    };
    assert_eq!(decoded(b"\0\0\0\0\x05\x0a\x01d\x18\x07"), Ok(7));
    let invalid: [&[u8]; 6] = [
        b"",
        b"\0\0\0",
        b"\x01\0\0\0\0",
        b"\0\0\0\0\x03\x18\x07",
        b"\0\0\0\0\0\0\0\0\0\0",
        b"\0\0\0\0\x02\x12\x09",
    ];
    for body in invalid {
        assert_eq!(decoded(body), Err("invalid-check"), "{body:?}");
    }
}

#[test]
fn a_window_is_a_multiple_of_a_unit_that_envoy_knows() {
    for (window_s, expected) in [
        (1, (1, TimeUnit::Second)),
        (90, (90, TimeUnit::Second)),
        (600, (10, TimeUnit::Minute)),
        (7_200, (2, TimeUnit::Hour)),
        (25 * 3_600, (1, TimeUnit::Day)),
        (7 * 86_400, (1, TimeUnit::Week)),
        (28 * 86_400, (1, TimeUnit::Month)),
        (45 * 86_400, (45, TimeUnit::Day)),
        (366 * 86_400, (1, TimeUnit::Year)),
    ] {
        assert_eq!(in_time_units(window_s), expected, "{window_s}");
    }
}
