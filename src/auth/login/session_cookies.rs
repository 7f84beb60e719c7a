//! Stores a session in up to three cookies. The first starts with their number.

use world::Rng;

use super::{
    COOKIE_PREFIX, COOKIE_VALUE_BYTES_MAX, CookieCipher, LoginError, LoginId, RequestedUrl, Session,
};

const CHUNKS_MAX: usize = 3;

impl Session {
    /// Reads the session from a browser's cookies.
    ///
    /// - `cookie`: looks up a cookie's value by name.
    pub fn find(
        cipher: CookieCipher,
        login: &LoginId,
        cookie: impl Fn(&str) -> Option<String>,
    ) -> Option<Self> {
        let first = cookie(&cookie_name(login, 0))?;
        let (count, first) = first.split_once('.')?;
        let count: usize = count.parse().ok().filter(|count| (1..=CHUNKS_MAX).contains(count))?;
        let others = (1..count).map(|index| cookie(&cookie_name(login, index)));
        let all: Option<String> = std::iter::once(Some(first.to_owned())).chain(others).collect();
        cipher.decrypt(&purpose(login), &all?)
    }

    /// The `Set-Cookie` values that store the session. An opaque access token is dropped if it does not fit.
    /// Extra chunks left from a longer session are ignored.
    ///
    /// # Errors
    /// [`LoginError::TooLarge`].
    pub fn cookies(
        &mut self,
        cipher: CookieCipher,
        login: &LoginId,
        visit: &RequestedUrl,
        rng: &dyn Rng,
    ) -> Result<Vec<String>, LoginError> {
        let bytes_max = CHUNKS_MAX * COOKIE_VALUE_BYTES_MAX;
        let mut text = cipher.encrypt(&purpose(login), &*self, rng);
        if text.len() > bytes_max && self.drop_opaque_access_token() {
            text = cipher.encrypt(&purpose(login), &*self, rng);
        }
        if text.len() > bytes_max {
            let bytes = text.len();
            tracing::warn!(
                %login,
                bytes,
                bytes_max,
                "the session is too large for cookies; reduce the tokens' claims"
            );
            return Err(LoginError::TooLarge);
        }

        // The first cookie starts with the number of chunks.
        let chunks = text.as_bytes().chunks(COOKIE_VALUE_BYTES_MAX);
        let count = chunks.len();
        let cookie = |(index, chunk): (usize, &[u8])| {
            let chunk = std::str::from_utf8(chunk).expect("base64 is ASCII");
            let value = if index == 0 { format!("{count}.{chunk}") } else { chunk.to_owned() };
            visit.cookie(&cookie_name(login, index), &value, "")
        };
        Ok(chunks.enumerate().map(cookie).collect())
    }

    /// The `Set-Cookie` values that delete the session.
    pub fn delete_cookies(login: &LoginId, visit: &RequestedUrl) -> Vec<String> {
        Self::cookie_names(login).map(|name| visit.delete_cookie(&name)).collect()
    }

    pub(super) fn cookie_names(login: &LoginId) -> impl Iterator<Item = String> {
        (0..CHUNKS_MAX).map(move |index| cookie_name(login, index))
    }
}

/// Binds a session to its client, because an ID token without `azp` may list several clients in `aud`. The
/// default client's purpose is that of earlier releases.
fn purpose(login: &LoginId) -> String {
    if login.client.is_some() { format!("session {login}") } else { "session".to_owned() }
}

fn cookie_name(login: &LoginId, index: usize) -> String {
    let client = login.client.as_ref().map_or_default(|client| format!("~{client}"));
    let index = if index == 0 { String::new() } else { format!(".{index}") };
    format!("{COOKIE_PREFIX}session-{}{client}{index}", login.issuer)
}
