use bytes::Bytes;
use http_body::Frame;

use super::fuzz::{check, decode, encode, seeds};
use super::*;
use crate::body::BodyError;

fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

fn call(content_type: &str, accept: &str) -> Option<GrpcWebCall> {
    GrpcWebCall::of(&Method::POST, &headers(&[("content-type", content_type), ("accept", accept)]))
}

#[test]
fn content_types_keep_their_suffix_and_accept_can_select_text() {
    for (request, accept, upstream, response) in [
        ("grpc-web", "*/*", "grpc", "grpc-web"),
        ("gRPC-Web+json; charset=utf-8", "", "grpc+json", "grpc-web+json"),
        ("grpc-web-text", "application/grpc-web", "grpc", "grpc-web-text"),
        ("grpc-web+proto", "a/b, application/grpc-web-text", "grpc+proto", "grpc-web-text+proto"),
    ] {
        let call = call(&format!("application/{request}"), accept).unwrap();
        assert_eq!(call.grpc_content_type(), format!("application/{upstream}"));

        let mut head =
            headers(&[("content-type", GRPC), ("content-length", "5"), ("trailer", "grpc-status")]);
        assert!(call.translate_response_head(StatusCode::OK, &mut head));
        assert_eq!(head, headers(&[("content-type", &format!("application/{response}"))]));
    }
}

#[test]
fn other_requests_and_responses_are_not_translated() {
    for content_type in [GRPC, "application/grpc+proto", "application/grpc-webs", "text/plain"] {
        assert!(call(content_type, "application/grpc-web-text").is_none());
    }
    assert!(GrpcWebCall::of(&Method::GET, &headers(&[("content-type", "application/grpc-web")])).is_none());

    let call = call("application/grpc-web", "").unwrap();
    for (status, content_type) in [(200, "text/html"), (200, "application/grpc-web"), (503, GRPC)] {
        let original = headers(&[("content-type", content_type), ("content-length", "5")]);
        let mut head = original.clone();
        assert!(!call.translate_response_head(StatusCode::from_u16(status).unwrap(), &mut head));
        assert_eq!(head, original);
    }
}

#[test]
fn text_is_decoded_alike_wherever_it_is_split() {
    let invalid =
        ["YWJjZ", "YQ", "YQ=a", "====", "YW J", "YQ==="].map(|text| (text, Err(BodyError::InvalidBase64)));
    for (text, expected) in invalid.into_iter().chain([("YQ==YmM=ZGVmZw==aGlq", Ok(b"abcdefghij".to_vec()))])
    {
        for second in 0..=text.len() {
            for first in 0..=second {
                let chunks = [&text[..first], &text[first..second], &text[second..]];
                assert_eq!(decode(Encoding::Base64, chunks.map(str::as_bytes)), expected, "{chunks:?}");
            }
        }
    }
}

#[test]
fn all_trailers_become_the_last_frame_and_each_chunk_is_padded() {
    let encoded = |encoding| {
        let trailers = headers(&[("grpc-status", "5"), ("x-a", "1"), ("x-a", "2")]);
        let frames =
            vec![Ok(Frame::data(Bytes::from_static(b"\0\0\0\0\x02ab"))), Ok(Frame::trailers(trailers))];
        encode(encoding, &HeaderMap::new(), frames).unwrap()
    };
    assert_eq!(
        *encoded(Encoding::Binary),
        *b"\0\0\0\0\x02ab\x80\0\0\0\x1dgrpc-status:5\r\nx-a:1\r\nx-a:2\r\n"
    );
    assert!(encoded(Encoding::Base64).starts_with(b"AAAAAAJhYg==gAAAAB1n"));
}

#[test]
fn a_trailers_only_response_has_an_empty_body() {
    for frames in [vec![], vec![Ok(Frame::data(Bytes::new()))], vec![Ok(Frame::trailers(HeaderMap::new()))]] {
        assert_eq!(encode(Encoding::Base64, &headers(&[("grpc-status", "7")]), frames), Ok(Bytes::new()));
    }
}

#[test]
fn the_fuzz_properties_hold_wherever_a_seed_is_cut_off() {
    for seed in seeds() {
        (0..=seed.len()).for_each(|end| check(&seed[..end]));
    }
}
