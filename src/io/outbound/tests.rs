//! The client against scripted servers at the other end of in-memory pipes.

use std::assert_matches;
use std::io::Write as _;
use std::path::Path;

use config::credentials::BasicAuth;
use config::identity::SecretSource;
use flate2::Compression;
use flate2::write::GzEncoder;
use world::Disk;
use world::testing::TestWorld;

use super::testing::{response, scripted};
use super::*;

fn url(text: &str) -> WebUrl {
    WebUrl::parse(text).expect("a URL")
}

async fn get(client: &HttpClient, text: &str) -> Result<Bytes, OutboundError> {
    client.get(Service { url: &url(text), ca: None, credentials: None }).await
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("in memory");
    encoder.finish().expect("in memory")
}

#[tokio::test(start_paused = true)]
async fn a_get_follows_a_redirect_and_decodes_gzip() {
    let moved = response("302 Found\r\nlocation: /new", b"");
    let keys = response("200 OK\r\ncontent-encoding: gzip", &gzip(b"keys"));
    let (client, script) = scripted(&TestWorld::new(), vec![moved, keys]);
    assert_eq!(get(&client, "http://id.test/old").await.expect("a body"), "keys");
    let second = script.requests.lock()[1].clone();
    assert!(second.starts_with("id.test:80 GET /new HTTP/1.1\r\n"), "{second}");
    assert!(
        second.contains("accept-encoding: gzip\r\n") && second.contains("application/jwk-set+json"),
        "{second}"
    );
}

#[tokio::test(start_paused = true)]
async fn redirects_and_decompressed_bodies_are_bounded() {
    let mut responses = vec![response("301 Moved\r\nlocation: /", b""); REDIRECTS_MAX + 1];
    responses.push(response("200 OK\r\ncontent-encoding: gzip", &gzip(&vec![0; RESPONSE_BYTES_MAX + 1])));
    let (client, _) = scripted(&TestWorld::new(), responses);
    let error = get(&client, "http://id.test/").await.expect_err("a loop");
    assert_matches!(error.cause, Cause::Redirect(RedirectError::TooMany), "{error}");
    let error = get(&client, "http://id.test/").await.expect_err("too large");
    assert_matches!(error.cause, Cause::TooLarge, "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_post_is_repeated_only_if_the_redirect_preserves_its_method() {
    let responses =
        vec![response("308 Moved\r\nlocation: /b", b""), response("302 Found\r\nlocation: /c", b"")];
    let (client, script) = scripted(&TestWorld::new(), responses);
    let service = Service { url: &url("http://hook.test/a"), ca: None, credentials: None };
    let response = client.post(service, &[], "{}".to_owned(), DEFAULT_TIMEOUT).await.expect("a response");
    assert_eq!(response.status(), StatusCode::FOUND);
    let second = script.requests.lock()[1].clone();
    assert!(second.contains(" POST /b ") && second.contains("content-length: 2\r\n"), "{second}");
}

#[tokio::test(start_paused = true)]
async fn plain_http_is_sent_to_the_proxy_in_absolute_form() {
    let world = TestWorld::new();
    world.set_variable("HTTP_PROXY", "http://ann:p%40ss@proxy.test:3128");
    let (client, script) = scripted(&world, vec![response("200 OK", b"keys")]);
    assert_eq!(get(&client, "http://id.test/keys").await.expect("a body"), "keys");
    let request = script.requests.lock()[0].clone();
    assert!(request.starts_with("proxy.test:3128 GET http://id.test/keys HTTP/1.1\r\n"), "{request}");
    assert!(request.contains("proxy-authorization: Basic YW5uOnBAc3M=\r\n"), "{request}");
}

#[tokio::test(start_paused = true)]
async fn https_is_tunnelled_through_the_proxy() {
    let world = TestWorld::new();
    world.set_variable("HTTPS_PROXY", "proxy.test:3128");
    let responses =
        vec![response("403 Forbidden", b""), b"HTTP/1.1 200 Connection established\r\n\r\n".to_vec()];
    let (client, script) = scripted(&world, responses);
    let error = get(&client, "https://id.test/keys").await.expect_err("it is rejected");
    assert_matches!(error.cause, Cause::Proxy(ProxyError::Rejected(StatusCode::FORBIDDEN)), "{error}");
    assert_eq!(
        script.requests.lock()[0],
        "proxy.test:3128 CONNECT id.test:443 HTTP/1.1\r\nhost: id.test:443\r\n\r\n"
    );
    // Once the tunnel is open, TLS begins, for which this world has no CA.
    let error = get(&client, "https://id.test/keys").await.expect_err("there is no CA");
    assert_matches!(error.cause, Cause::Tls(TlsClientError::NoSystemCa), "{error}");
}

#[tokio::test(start_paused = true)]
async fn credentials_are_read_for_each_call() {
    let world = TestWorld::new();
    world.set_variable("ORG", "shop");
    let (client, script) = scripted(&world, vec![response("200 OK", b""); 3]);
    let file = SecretSource::File("token".to_owned());
    let headers = [("x-org".to_owned(), SecretSource::Env("ORG".to_owned()))].into();
    let bearer = Credentials { bearer_token: Some(file.clone()), basic_auth: None, headers };
    let basic_auth = Some(BasicAuth { username: "ann".to_owned(), password: file });
    let basic = Credentials { bearer_token: None, basic_auth, ..bearer.clone() };
    let url = url("http://id.test/");
    let service = |credentials| Service { url: &url, ca: None, credentials: Some(credentials) };

    let error = client.get(service(&bearer)).await.expect_err("there is no file");
    assert_matches!(error.cause, Cause::Credentials(CredentialsError::FileMissing(_)), "{error}");
    for (credentials, secret, expected) in [
        (&bearer, "one\n", "Bearer one"),
        (&bearer, "\u{feff}two\r\n", "Bearer two"),
        (&basic, "p@ss", "Basic YW5uOnBAc3M="),
    ] {
        world.write(Path::new("/etc/token"), secret.as_bytes()).expect("a file in memory");
        client.get(service(credentials)).await.expect("a response");
        let request = script.requests.lock().pop().expect("a request");
        assert!(request.contains(&format!("authorization: {expected}\r\n")), "{request}");
        assert!(request.contains("x-org: shop\r\n"), "{request}");
    }
}
