//! Decides whether a request's body can be `request.json`.
//!
//! Many upstreams parse a body as JSON whatever its `Content-Type`, so expressions do too. Others obey that
//! header, so a body is rejected if the header gives it a second meaning.

pub use expression::INLINE_BODY_BYTES_MAX;
use expression::{Json, JsonError};
use http::header::{CONTENT_TYPE, HeaderMap};
use message::content_coding::is_encoded;
use message::rejection::{ExpressionRejection, Rejection};

/// In these, every ASCII byte stands for itself. In UTF-7 it may not.
const CHARSETS: [&str; 4] = ["utf-8", "utf8", "us-ascii", "iso-8859-1"];

#[derive(Debug, thiserror::Error)]
pub enum NotJson {
    #[error("the request is a gRPC or Connect stream")]
    RpcStream,
    #[error("the body has a Content-Encoding")]
    Encoded,
    #[error("the charset is not UTF-8")]
    Charset,
    #[error("the body is declared as a form; send it with Content-Type: application/json")]
    Form,
    #[error(transparent)]
    Invalid(#[from] JsonError),
}

impl From<NotJson> for Rejection {
    fn from(error: NotJson) -> Self {
        ExpressionRejection::Body { error: error.into() }.into()
    }
}

/// `None` for an empty body. The result takes several times the memory of `body`.
///
/// # Errors
/// The body is not JSON, or an upstream could read it as something else.
#[inline]
pub fn parse(headers: &HeaderMap, body: &[u8]) -> Result<Option<Json>, NotJson> {
    if body.is_empty() {
        return Ok(None);
    }
    if is_encoded(headers) {
        return Err(NotJson::Encoded);
    }

    for content_type in headers.get_all(CONTENT_TYPE) {
        check_content_type(&String::from_utf8_lossy(content_type.as_bytes()).to_ascii_lowercase(), body)?;
    }
    Ok(Some(Json::parse(body)?))
}

fn check_content_type(content_type: &str, body: &[u8]) -> Result<(), NotJson> {
    for rest in content_type.split("charset").skip(1) {
        let charset = rest.split(';').next().unwrap_or_default().trim_matches(['=', ' ', '\t', '"']);
        if !CHARSETS.contains(&charset) {
            return Err(NotJson::Charset);
        }
    }

    // `curl -d` declares JSON as a form, which is harmless unless a string hides a field:
    // `{"a":"&email=b&"}`.
    let has_fields = || body.contains(&b'=') && (body.contains(&b'&') || body.contains(&b';'));
    if content_type.contains("multipart/") || (content_type.contains("urlencoded") && has_fields()) {
        return Err(NotJson::Form);
    }
    Ok(())
}
