use super::*;

#[test]
fn a_body_must_be_one_uncompressed_message() {
    let decoded = |body: &'static [u8]| {
        decode(Bytes::from_static(body)).map(|it| it.hits_addend).map_err(|it| it.slug())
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
fn a_limit_is_converted_to_a_unit_that_envoy_knows() {
    for (limit, window_s, expected) in [
        (100, Some(1), (100, TimeUnit::Second)),
        (3, Some(30), (6, TimeUnit::Minute)),
        (10, Some(600), (60, TimeUnit::Hour)),
        (10, Some(7_200), (120, TimeUnit::Day)),
        (500, Some(25 * 3_600), (500, TimeUnit::Day)),
        (500, Some(7 * 86_400), (500, TimeUnit::Week)),
        (500, Some(28 * 86_400), (500, TimeUnit::Month)),
        (500, None, (500, TimeUnit::Unknown)),
    ] {
        let (amount, unit) = per_time_unit(limit, window_s);
        assert_eq!((amount, unit as i32), (expected.0, expected.1 as i32), "{window_s:?}");
    }
}
