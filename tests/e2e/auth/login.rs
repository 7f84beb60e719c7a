//! OIDC login against a scripted provider: which ID tokens begin and renew a session, and what invalidates
//! its cookie.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::support::signer::Signer;
use crate::support::{Behavior, Cluster, Response, Upstream, ok, request, until_decided, wait_until};

/// Serves two issuers, `/main` and `/guests`, with one key.
struct Provider {
    url: String,
    /// Overrides claims of the next ID tokens.
    claims: Arc<Mutex<Value>>,
    /// The number of refresh tokens that `/guests` has received.
    renewals_at_guests: Arc<Mutex<usize>>,
}

impl Provider {
    fn start() -> Self {
        let url = Arc::new(OnceLock::<String>::new());
        let claims = Arc::new(Mutex::new(json!({})));
        let renewals_at_guests = Arc::new(Mutex::new(0));
        let renewals = Mutex::new(0);
        let signer = Signer::new("k");

        let service = Upstream::scripted({
            let url = url.clone();
            let claims = claims.clone();
            let renewals_at_guests = renewals_at_guests.clone();
            move |_, request| {
                let path = request.split(' ').nth(1).expect("a request line");
                let (name, endpoint) = path[1..].split_once('/').expect("an issuer and an endpoint");
                let issuer = format!("{}/{name}", url.wait());
                let body = match endpoint {
                    "keys" => json!({"keys": [signer.public_jwk()]}),
                    "token" => {
                        if name == "guests" && request.contains("grant_type=refresh_token") {
                            *renewals_at_guests.lock().expect("no panic") += 1;
                        }
                        let token = signer.token(&issuer, "web", claims.lock().expect("no panic").clone());
                        let mut renewals = renewals.lock().expect("no panic");
                        *renewals += usize::from(request.contains("grant_type=refresh_token"));
                        json!({
                            "id_token": token,
                            "access_token": format!("access-{renewals}"),
                            // Unique, so that the gateway shares no renewal between sessions.
                            "refresh_token": format!("refresh-{token}"),
                            "scope": "openid read",
                        })
                    }
                    _ => json!({
                        "issuer": issuer,
                        "jwks_uri": format!("{issuer}/keys"),
                        "authorization_endpoint": format!("{issuer}/authorize"),
                        "token_endpoint": format!("{issuer}/token"),
                    }),
                };
                Behavior::Respond("200 OK", body.to_string())
            }
        });

        let url = url.get_or_init(|| format!("http://{}", service.address)).clone();
        Self { url, claims, renewals_at_guests }
    }

    fn issues(&self, claims: Value) {
        *self.claims.lock().expect("no panic") = claims;
    }
}

struct Site {
    provider: Provider,
    /// Responds with the request that it has received.
    upstream: Upstream,
    cluster: Cluster,
}

fn gateway(provider: &Provider, upstream: &Upstream, leeway: &str) -> String {
    let issuer = |name| {
        format!(
            "{name}: {{issuer: \"{}/{name}\", audiences: [api, web], leeway: {leeway}, \
             login: {{client_id: web, client_secret: {{file: dev.secret}}}}}}",
            provider.url
        )
    };

    format!(
        "upstreams: {{echo: {{endpoints: [\"http://{}\"]}}}}\n\
         issuers: {{{}, {}}}\n\
         quotas: {{daily: {{key: client, limit: 1/1d}}}}\n\
         routes:\n\
         - {{name: web, match: {{path: /web}}, upstream: echo, access: {{issuers: [main, guests], \
            login: true, \
           forward_credential: true, credential_from: [{{cookie: token}}]}}}}\n\
         - {{name: guests, match: {{path: /guests}}, upstream: echo, access: {{issuers: [guests, main], \
            login: true}}}}\n\
         - {{name: api, match: {{path: /api}}, upstream: echo, access: {{issuers: [main], login: true, \
            scopes: [read], \
           forward_credential: true, session_token: access_token}}, \
           cors: {{origins: ['https://app.test'], credentials: true}}}}\n\
         - {{name: feed, match: {{path: /feed}}, upstream: echo, access: {{issuers: [main], login: true}}, \
           cors: {{origins: ['https://app.test']}}}}\n\
         - {{name: admin, match: {{path: /admin}}, upstream: echo, access: {{issuers: [main], login: true, \
            scopes: [admin]}}}}\n\
         - {{name: home, match: {{path: /home}}, upstream: echo, access: {{issuers: [main], login: true, \
           optional: true, identity_headers: {{x-user: client}}}}}}\n\
         - {{name: daily, match: {{path: /daily}}, upstream: echo, \
            access: {{issuers: [main], login: true}}, quotas: [daily]}}\n",
        upstream.address,
        issuer("main"),
        issuer("guests"),
    )
}

/// The `Cookie` header that a browser sends after `response`.
fn cookies(response: &Response) -> String {
    let set =
        response.headers.iter().filter(|(name, value)| name == "set-cookie" && !value.contains("Max-Age=0"));
    set.filter_map(|(_, value)| value.split(';').next()).collect::<Vec<_>>().join("; ")
}

impl Site {
    fn start(nodes: usize) -> Self {
        let provider = Provider::start();
        let upstream = Upstream::scripted(|_, request| Behavior::Respond("200 OK", request.to_owned()));
        let cluster = Cluster::start(nodes, &gateway(&provider, &upstream, "30s"));
        Self { provider, upstream, cluster }
    }

    /// Repeats a request while the node cannot decide on it.
    fn get(&self, node: usize, path: &str, headers: &[(&str, &str)]) -> Response {
        wait_until("the node can decide", || {
            let response =
                request(self.cluster.nodes[node].http, "GET", path, headers, "").expect("the node runs");
            if response.status == 503 { Err(response) } else { Ok(response) }
        })
    }

    fn status(&self, node: usize, path: &str, session: &str) -> u16 {
        self.get(node, path, &[("cookie", session)]).status
    }

    /// The response to the callback of a login at `main`, whose ID token has these claims.
    fn log_in(&self, mut claims: Value) -> Response {
        let redirect = self.get(0, "/web", &[("accept", "text/html")]);
        let location = redirect.header("location").expect("a redirect to the provider");
        let parameter =
            |name| location.split('&').find_map(|pair| pair.strip_prefix(name)).expect("a parameter");
        claims["nonce"] = json!(parameter("nonce="));
        self.provider.issues(claims);
        let callback = format!("/.quorumgate/login/main?code=c&state={}", parameter("state="));
        self.get(0, &callback, &[("cookie", &cookies(&redirect))])
    }

    fn session(&self, claims: Value) -> String {
        let response = self.log_in(claims);
        assert_eq!(response.status, 303, "{response:?}");
        cookies(&response)
    }
}

#[test]
fn a_session_begins_only_with_an_id_token_of_its_issuer_and_client() {
    let site = Site::start(1);
    for claims in [
        json!({"sub": "ann", "aud": "api"}),
        json!({"sub": "ann", "iss": format!("{}/guests", site.provider.url)}),
        json!({"sub": "ann", "aud": ["web", "api"], "azp": "api"}),
        json!({}),
    ] {
        let response = site.log_in(claims.clone());
        assert_eq!((response.status, cookies(&response).as_str()), (401, ""), "{claims}");
    }
    let session = site.session(json!({"sub": "ann", "aud": ["api", "web"], "azp": "web", "typ": "ID"}));
    // The upstream gets the session's token, and not the one that was rejected beside it.
    let response = site.get(0, "/web", &[("cookie", &format!("token=forged; {session}"))]);
    assert!(
        response.body.contains("authorization: Bearer ") && !response.body.contains("forged"),
        "{response:?}"
    );
}

#[test]
fn a_page_of_another_origin_acts_with_the_session_only_if_cors_allows_it() {
    let site = Site::start(1);
    let cookie = format!("own=1; {}", site.session(json!({"sub": "ann"})));
    let node = site.cluster.nodes[0].http;
    let send = |method, path, origin: &str, more: &[(&str, &str)]| {
        let headers = [&[("cookie", cookie.as_str()), ("origin", origin)], more].concat();
        until_decided(|| request(node, method, path, &headers, "").expect("the node runs"))
    };

    assert_eq!(send("POST", "/web", &format!("http://{node}"), &[]).status, 200);
    assert_eq!(send("GET", "/web", "https://blog.test", &[]).status, 200);
    assert_eq!(send("POST", "/api", "https://app.test", &[]).status, 200);

    let upgrade = [("connection", "upgrade"), ("upgrade", "websocket")];
    for response in [
        send("POST", "/web", "https://blog.test", &[]),
        send("GET", "/web", "https://blog.test", &upgrade),
        send("GET", "/web?_method=DELETE", "https://blog.test", &[]),
        send("DELETE", "/api", "https://blog.test", &[]),
        send("POST", "/feed", "https://app.test", &[]),
    ] {
        assert!(response.status == 401 && response.body.contains("this origin"), "{response:?}");
    }

    // and an optional route serves the request anonymously, with the application's own cookie
    let response = send("POST", "/home", "https://blog.test", &[]);
    assert!(response.body.contains("cookie: own=1") && !response.body.contains("x-user"), "{response:?}");
}

#[test]
fn a_session_is_renewed_only_for_its_user_and_at_its_provider() {
    // given sessions whose tokens are valid only within the leeway, which is then removed
    let site = Site::start(1);
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let [first, second, third] =
        [(); 3].map(|()| site.session(json!({"sub": "ann", "iat": now() - 60, "exp": now()})));
    ok(&site.cluster.apply(&gateway(&site.provider, &site.upstream, "0s")));

    // then a renewal for the same user is accepted
    site.provider.issues(json!({"sub": "ann"}));
    assert_eq!(site.status(0, "/web", &first), 200);

    // and one for another user is not
    site.provider.issues(json!({"sub": "admin"}));
    let response = site.get(0, "/web", &[("cookie", &second)]);
    assert_eq!((response.status, cookies(&response).as_str()), (401, ""));

    // but an optional route serves that visitor anonymously, like one without a session
    let valid = site.session(json!({"sub": "ann"}));
    site.provider.issues(json!({"sub": "admin"}));
    for (session, is_known) in [(valid.as_str(), true), (second.as_str(), false), ("a=b", false)] {
        let response = site.get(0, "/home", &[("cookie", session), ("accept", "text/html")]);
        assert_eq!((response.status, response.body.contains("x-user")), (200, is_known), "{response:?}");
    }

    // and a renamed cookie does not take its refresh token to another provider
    assert_eq!(site.status(0, "/guests", &third.replace("session-main", "session-guests")), 401);
    assert_eq!(*site.provider.renewals_at_guests.lock().expect("no panic"), 0);
}

#[test]
fn rotating_the_cookie_key_invalidates_sessions_on_every_node_and_keeps_quotas() {
    // given a user who has spent a quota
    let mut site = Site::start(3);
    let old = site.session(json!({"sub": "ann"}));
    assert_eq!(site.status(1, "/daily", &old), 200);

    // when the key is rotated
    ok(&site.cluster.run(&["cookie-key", "rotate"]));

    // then only a new session is valid, also after a restart, and its quota is still spent
    let new = site.session(json!({"sub": "ann"}));
    site.cluster.terminate(2);
    site.cluster.start_node(2);
    site.cluster.wait_until_ready();
    for node in 0..3 {
        assert_eq!((site.status(node, "/web", &old), site.status(node, "/web", &new)), (401, 200));
    }
    assert_eq!(site.status(1, "/daily", &new), 429);
    assert!(ok(&site.cluster.run(&["audit"])).contains("cookie-key"));
}

#[test]
fn nodes_share_one_renewal_and_forward_its_access_token() {
    // given a session that has expired
    let site = Site::start(3);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let session = site.session(json!({"sub": "ann", "iat": now - 60, "exp": now}));
    ok(&site.cluster.apply(&gateway(&site.provider, &site.upstream, "0s")));
    site.provider.issues(json!({"sub": "ann"}));

    // when it reaches every node, then the provider sees its refresh token once
    for node in 0..3 {
        let response = site.get(node, "/api", &[("cookie", &session)]);
        assert!(response.body.contains("authorization: Bearer access-1\r\n"), "{response:?}");
    }

    // and the session has only the scopes that were granted
    assert_eq!(site.status(0, "/admin", &session), 403);
}

#[test]
fn a_providers_error_is_reported_as_what_it_is() {
    let site = Site::start(1);
    let redirect = site.get(0, "/web", &[("accept", "text/html")]);
    let location = redirect.header("location").expect("a redirect to the provider");
    let state = location.split('&').find(|pair| pair.starts_with("state=")).expect("a state");
    for (error, status) in [("access_denied", 401), ("invalid_scope", 502)] {
        let callback = format!("/.quorumgate/login/main?error={error}&{state}");
        let response = site.get(0, &callback, &[("cookie", &cookies(&redirect))]);
        assert!(response.status == status && response.body.contains(error), "{response:?}");
    }
}

#[test]
fn a_repeated_callback_redirects_only_a_browser_that_has_a_session() {
    let site = Site::start(1);
    let session = site.session(json!({"sub": "ann"}));
    let callback = "/.quorumgate/login/main?code=other&state=finished";
    let response = site.get(0, callback, &[("cookie", &session)]);
    assert_eq!(
        (response.status, response.header("location"), response.header("set-cookie")),
        (303, Some("/"), None)
    );
    assert_eq!(site.status(0, callback, "quorumgate-session-main=1.invalid"), 400);
    assert_eq!(site.status(0, &callback.replace("main", "guests"), &session), 400);
}
