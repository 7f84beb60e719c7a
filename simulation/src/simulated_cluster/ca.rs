//! The simulated ACME CA (RFC 8555 and RFC 9773). It validates a challenge at every node, and does not verify
//! signatures or nonces.
//!
//! Keys differ between two runs of a seed. The CA signs with Ed25519, so that at least the size of a
//! certificate never does.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use api::rfc3339;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair, PKCS_ED25519};
use serde_json::{Value, json};
use world::UnixMs;

use super::bodies;
use super::http::{connect, exchange};
use super::members::Members;
use crate::faults::CaFault;
use crate::history::certificates::CertificateEvent;
use crate::history::event::Event;
use crate::history::observations::Service;
use crate::history::recorder::Recorder;
use crate::history::request::Protocol;
use crate::machine::addresses::{CA_PORT, HTTP_PORT, HostNumber, OPERATOR, ca_url};
use crate::machine::clock::{MS_NS, SIMULATED_MS, TrueNs};
use crate::machine::network::Network;

const LIFETIME_MS: u64 = 150_000;
/// The suggested renewal, from the time of issue. It is much earlier than the client's default.
const WINDOW_MS: [u64; 2] = [20_000, 25_000];
/// Longer than the client's first backoff.
const RETRY_AFTER_S: u64 = 25;
const CRAWL: Duration = Duration::from_millis(1_500);
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Gives all serial numbers three bytes.
const FIRST_SERIAL: usize = 1 << 16;

type Reply = Response<Full<Bytes>>;

#[derive(Clone)]
pub struct Ca {
    pub network: Network,
    pub recorder: Recorder,
    pub members: Members,
    /// The wall clock at the start of the run.
    pub start: jiff::Timestamp,
    pub state: Arc<Mutex<CaState>>,
}

#[derive(Default)]
pub struct CaState {
    /// Each with its end. The last active one applies.
    pub faults: Vec<(CaFault, TrueNs)>,
    /// The thumbprint of each account's key.
    accounts: Vec<String>,
    /// Indexes into `accounts`.
    deactivated: Vec<usize>,
    orders: Vec<CaOrder>,
}

struct CaOrder {
    host: String,
    thumbprint: String,
    replaces: Value,
    /// The status of its challenge.
    challenge: &'static str,
    /// The time of issue, and the PEM.
    certificate: Option<(u64, String)>,
}

impl CaOrder {
    fn status(&self) -> &'static str {
        match self.challenge {
            "valid" if self.certificate.is_none() => "ready",
            "processing" => "pending",
            status => status,
        }
    }

    fn reply(&self, status: u16, number: usize) -> Reply {
        let url = |resource| ca_url(&format!("{resource}/{number}"));
        let body = json!({
            "status": self.status(), "authorizations": [url("authorization")], "finalize": url("finalize"),
            "certificate": self.certificate.as_ref().map(|_| url("certificate")), "replaces": self.replaces,
        });
        reply(status, Some(("location", url("order"))), body)
    }

    fn challenge(&self, number: usize) -> Value {
        json!({
            "type": "http-01",
            "url": ca_url(&format!("challenge/{number}")),
            "token": format!("token-{number}"),
            "status": self.challenge,
        })
    }
}

impl Ca {
    pub fn state(&self) -> MutexGuard<'_, CaState> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Unix time, rounded down to a second as in a certificate.
    pub fn now_ms(&self) -> u64 {
        (self.start.as_millisecond().unsigned_abs() + SIMULATED_MS.load(Ordering::Relaxed)) / 1_000 * 1_000
    }

    fn fault(&self) -> Option<CaFault> {
        let now = SIMULATED_MS.load(Ordering::Relaxed) * MS_NS;
        self.state().faults.iter().rfind(|(_, until)| now < *until).map(|(fault, _)| *fault)
    }

    pub fn record(&self, event: CertificateEvent) {
        self.recorder.record(Event::Certificate(event));
    }

    pub async fn serve(self) {
        let listener = self.network.listen(OPERATOR, CA_PORT).expect("the port is free");
        loop {
            let (stream, ..) = listener.accept().await;
            let ca = self.clone();
            let service = service_fn(move |request| ca.clone().respond(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn respond(self, request: Request<Incoming>) -> io::Result<Reply> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let jws: Value = serde_json::from_slice(&body).unwrap_or_default();
        let [header, payload]: [Value; 2] = ["protected", "payload"]
            .map(|part| serde_json::from_slice(&decode(&jws[part])).unwrap_or_default());
        self.record(CertificateEvent::Requested);
        self.recorder.observe_use(Service::Ca);

        let fault = self.fault();
        let path = &head.uri.path()[1..];
        let account = header["kid"].as_str().and_then(|url| url.rsplit('/').next()?.parse::<usize>().ok());
        if fault == Some(CaFault::Deactivates) && path == "newOrder" {
            self.state().deactivated.extend(account);
        }
        if let Some(account) = account.filter(|account| self.state().deactivated.contains(account)) {
            self.record(CertificateEvent::AccountRejected { account });
            return Ok(problem(403, "unauthorized"));
        }

        let thumbprint = account.map_or_default(|account| self.state().accounts[account].clone());
        let response = match path.split_once('/').unwrap_or((path, "")) {
            _ if fault == Some(CaFault::Fails) => problem(503, "serverInternal"),
            ("directory", _) => {
                let urls =
                    ["newNonce", "newAccount", "newOrder", "renewalInfo"].map(|name| (name, ca_url(name)));
                reply(200, None, Value::from_iter(urls))
            }
            ("newNonce", _) => reply(200, None, ""),
            ("newAccount", _) => self.new_account(&header["jwk"]),
            ("account", _) => reply(200, None, json!({"status": "valid"})),
            ("newOrder", _) => self.new_order(thumbprint, &payload),
            ("renewalInfo", id) => self.renewal_info(id),
            (resource, number) => self.order_resource(
                resource,
                number.parse().expect("a URL of this CA"),
                &thumbprint,
                &payload,
            ),
        };

        // These faults affect the requests that change something.
        if payload.is_null() {
            return Ok(response);
        }
        match fault {
            Some(CaFault::Resets) => return Err(io::ErrorKind::ConnectionReset.into()),
            Some(CaFault::Crawls) => tokio::time::sleep(CRAWL).await,
            _ => {}
        }
        Ok(response)
    }

    fn new_account(&self, jwk: &Value) -> Reply {
        // RFC 7638.
        let members = json!({"crv": jwk["crv"], "kty": jwk["kty"], "x": jwk["x"], "y": jwk["y"]});
        let accounts = &mut self.state().accounts;
        let url = ca_url(&format!("account/{}", accounts.len()));
        accounts.push(URL_SAFE_NO_PAD.encode(digest(&SHA256, members.to_string().as_bytes())));
        reply(201, Some(("location", url)), json!({"status": "valid"}))
    }

    fn new_order(&self, thumbprint: String, payload: &Value) -> Reply {
        let host = payload["identifiers"][0]["value"].as_str().expect("an order has a host").to_owned();
        let replaces = payload["replaces"].clone();
        self.record(CertificateEvent::Ordered { host: host.clone(), replaces: !replaces.is_null() });
        if self.fault() == Some(CaFault::Limits) {
            self.record(CertificateEvent::RateLimited { host, for_ms: RETRY_AFTER_S * 1_000 });
            return problem(429, "rateLimited");
        }
        let mut state = self.state();
        let order = CaOrder { host, thumbprint, replaces, challenge: "pending", certificate: None };
        let response = order.reply(201, state.orders.len());
        state.orders.push(order);
        response
    }

    /// Responds to a request for `/{resource}/{number}`, which belongs to the order with that number.
    fn order_resource(&self, resource: &str, number: usize, thumbprint: &str, payload: &Value) -> Reply {
        let order = &mut self.state().orders[number];
        if order.thumbprint != thumbprint {
            return problem(403, "unauthorized");
        }

        let host = order.host.clone();
        match (resource, &order.certificate) {
            ("order", _) => {
                if order.status() == "pending" {
                    self.record(CertificateEvent::OrderFetched { host });
                }
                order.reply(200, number)
            }
            ("authorization", _) => {
                let status = order.challenge.replace("processing", "pending");
                let identifier = json!({"type": "dns", "value": host});
                let challenges = [order.challenge(number)];
                reply(
                    200,
                    None,
                    json!({"identifier": identifier, "status": status, "challenges": challenges}),
                )
            }
            ("challenge", _) => {
                if order.challenge == "pending" {
                    order.challenge = "processing";
                    let key_authorization = format!("token-{number}.{}", order.thumbprint);
                    tokio::spawn(self.clone().validate(number, host, key_authorization));
                }
                reply(200, None, order.challenge(number))
            }
            ("finalize", _) if order.status() == "ready" => {
                order.certificate =
                    Some((self.now_ms(), issue(number, self.now_ms(), decode(&payload["csr"]))));
                order.reply(200, number)
            }
            ("certificate", Some((issued, pem))) => {
                self.record(CertificateEvent::Downloaded { host, expires: issued + LIFETIME_MS });
                reply(200, None, pem)
            }
            _ => problem(403, "orderNotReady"),
        }
    }

    /// Succeeds if any node responds correctly, as behind a load balancer with health checks.
    async fn validate(self, number: usize, host: String, expected: String) {
        let nodes = self.members.all().into_iter();
        let results = join_all(nodes.map(|node| self.challenge(node, number, &host, &expected))).await;
        let is_valid = results.contains(&Some(true)) && self.fault() != Some(CaFault::Rejects);
        self.state().orders[number].challenge = if is_valid { "valid" } else { "invalid" };
        if !is_valid {
            self.record(CertificateEvent::OrderInvalid { host });
        }
    }

    /// `None` if the node does not respond.
    async fn challenge(&self, node: HostNumber, number: usize, host: &str, expected: &str) -> Option<bool> {
        let response = async {
            let mut connection = connect(&self.network, OPERATOR, node, HTTP_PORT, Protocol::Http1).await?;
            let request =
                Request::get(format!("/.well-known/acme-challenge/token-{number}")).header("host", host);
            exchange(&mut connection, request.body(bodies::empty()).expect("a well-formed request")).await
        };
        let response = tokio::time::timeout(VALIDATION_TIMEOUT, response).await.ok()?.ok()?;
        let is_correct = response.body() == expected;
        self.record(CertificateEvent::Challenged { node, is_correct });
        Some(is_correct)
    }

    fn renewal_info(&self, id: &str) -> Reply {
        let serial = decode(&id.rsplit('.').next().into())
            .into_iter()
            .fold(0, |sum, byte| sum * 256 + usize::from(byte));
        let order = &self.state().orders[serial - FIRST_SERIAL];
        let (issued, _) = order.certificate.as_ref().expect("a certificate of this CA");
        let [start, end] = WINDOW_MS.map(|ms| UnixMs(issued + ms));
        self.record(CertificateEvent::RenewalSuggested {
            host: order.host.clone(),
            within_ms: end.0.saturating_sub(self.now_ms()),
        });
        reply(200, None, json!({"suggestedWindow": {"start": rfc3339(start), "end": rfc3339(end)}}))
    }
}

fn decode(text: &Value) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text.as_str().unwrap_or_default()).expect("base64url")
}

fn reply(status: u16, header: Option<(&str, String)>, body: impl ToString) -> Reply {
    let response = Response::builder().status(status).header("replay-nonce", "nonce");
    let response = header.into_iter().fold(response, |response, (name, value)| response.header(name, value));
    response.body(body.to_string().into()).expect("a well-formed response")
}

fn problem(status: u16, kind: &str) -> Reply {
    let retry_after = (status == 429).then(|| ("retry-after", RETRY_AFTER_S.to_string()));
    reply(status, retry_after, json!({"type": format!("urn:ietf:params:acme:error:{kind}")}))
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).expect("a key")
}

fn issue(number: usize, now_ms: u64, csr: Vec<u8>) -> String {
    let mut request = CertificateSigningRequestParams::from_der(&csr.into()).expect("a valid CSR");
    request.params.serial_number = Some(((FIRST_SERIAL + number) as u64).into());
    request.params.not_before = (UNIX_EPOCH + Duration::from_millis(now_ms)).into();
    request.params.not_after = request.params.not_before + Duration::from_millis(LIFETIME_MS);
    request.params.use_authority_key_identifier_extension = true;
    request.signed_by(&Issuer::new(CertificateParams::default(), new_key())).expect("a certificate").pem()
}

/// A certificate and its key, in PEM.
pub fn self_signed(host: &str, expires_ms: u64) -> (String, String) {
    let mut params = CertificateParams::new([host.to_owned()]).expect("a DNS name");
    params.serial_number = Some(1.into());
    params.not_after = (UNIX_EPOCH + Duration::from_millis(expires_ms)).into();
    let key = new_key();
    (params.self_signed(&key).expect("a certificate").pem(), key.serialize_pem())
}
