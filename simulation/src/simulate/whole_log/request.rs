//! A logged request with its route in each configuration, and the reasons why the log may not decide it.

use std::cell::OnceCell;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use config::action::Scheme;
use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::model_routing::ModelMatch;
use config::quota::{KeyPart, Quota};
use config::route::Route;
use message::body::ClientBody;
use message::caller::Caller;
use message::received::{Arrival, Received};
use message::request_id::RequestId;
use tokio::time::Instant;

use crate::machine::random::Random;
use crate::revision::bucket::Bucket;
use crate::setup::client::is_client_name;
use crate::simulate::access_log::{AccessLog, Entry, Format};
use crate::simulate::routing::{self, CompletedRequest, Destination, LeftOut, Router};
use crate::simulate::traffic::ANONYMOUS;

/// Why the log does not decide a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Gap {
    /// `setting` is the name of a rule or quota, or `access`.
    #[error("the log lacks {input} for `{setting}`")]
    Input { input: &'static str, setting: String },
    #[error("the log does not show how much is left of `{0}`")]
    Balance(String),
    /// The request fits if its key had no usage before the log began.
    #[error("the log does not show the earlier usage of `{0}`")]
    EarlierUsage(String),
    #[error("the plan `{0}` changes, and only --tenants shows who has it")]
    Plan(String),
    #[error("the table of quota keys is full")]
    TooManyKeys,
    #[error("{0}")]
    LeftOut(LeftOut),
}

impl Gap {
    pub fn input(input: &'static str, setting: &str) -> Self {
        Self::Input { input, setting: setting.to_owned() }
    }
}

pub struct LoggedRequest<'e> {
    pub entry: &'e Entry,
    pub completed: CompletedRequest<'e>,
    /// One for each configuration.
    pub destinations: Vec<Destination>,
    pub caller: LoggedCaller,
    pub has_credentials: bool,
    /// False if it was rejected for what it is, such as an invalid token. No change can harm it.
    pub is_valid: bool,
    /// Whether a path without a query was sent without one.
    pub is_query_logged: bool,
    received: OnceCell<Option<Received>>,
}

impl<'e> LoggedRequest<'e> {
    /// # Errors
    /// If it cannot be routed.
    pub(super) fn new(entry: &'e Entry, log: &AccessLog, routers: &[Router<'e>]) -> Result<Self, LeftOut> {
        let mut completed = routers[0].complete(entry)?;
        if entry.host.is_none()
            && let [before, after] = routers
        {
            before.align_guessed_host(&mut completed, after);
        }
        let destinations = routing::destinations(routers, &completed, entry)?;

        let is_own = entry.format == Format::Json;
        let first = &destinations[0];
        let is_rejected = match &first.rejection {
            Some(rejection) if is_own => rejection.status == entry.status,
            Some(_) => entry.status >= 400,
            None => first.needs_credentials && matches!(entry.status, 401 | 403) && !entry.is_admitted,
        };
        Ok(Self {
            entry,
            caller: LoggedCaller::of(entry),
            has_credentials: first.needs_credentials || entry.tenant.is_some() || entry.client.is_some(),
            is_valid: entry.may_be_valid() && !is_rejected,
            is_query_logged: entry.path.is_some() && (!is_own || log.has_queries),
            completed,
            destinations,
            received: OnceCell::new(),
        })
    }

    /// Whether it must have had a credential, but the gateway has logged no caller.
    pub fn lacks_caller(&self) -> bool {
        let entry = self.entry;
        self.has_credentials
            && entry.format == Format::Json
            && entry.tenant.is_none()
            && entry.client.is_none()
    }

    /// The request as a node would receive it, without headers and a body. `None` if a node would reject it.
    pub(super) fn received(&self) -> Option<&Received> {
        let build = || {
            let target = &self.completed.target;
            let request = http::Request::builder()
                .method(self.entry.method.as_str())
                .uri(self.entry.path.as_ref().unwrap_or(&target.path))
                .header(http::header::HOST, target.host.as_bytes());
            let (parts, ()) = request.body(()).ok()?.into_parts();

            let scheme = Scheme::Http;
            let caller =
                Caller::new((self.completed.address, 0).into(), scheme, scheme.port(), Arc::default());
            let arrival = Arrival { id: RequestId(0), caller: Arc::new(caller), at: Instant::now() };
            Received::check(parts, ClientBody::empty(), arrival).ok()
        };
        self.received.get_or_init(build).as_ref()
    }
}

pub struct LoggedCaller {
    /// In the log of another proxy, the user or else the address.
    pub tenant: String,
    pub client: Option<String>,
    /// As quotas count it.
    pub address: Option<IpAddr>,
}

impl LoggedCaller {
    pub(super) fn of(entry: &Entry) -> Self {
        let tenant = match (&entry.tenant, entry.address) {
            (Some(tenant), _) if TenantId::parse(tenant).is_ok() => tenant.clone(),
            (_, Some(address)) if entry.format != Format::Json => address.to_string(),
            _ => ANONYMOUS.to_owned(),
        };
        Self { tenant, client: entry.client.as_deref().map(short), address: entry.address.map(quota_address) }
    }

    pub fn client_name(&self) -> &str {
        self.client.as_deref().unwrap_or(&self.tenant)
    }

    /// The tenant, or else the address.
    pub(super) fn name(&self) -> String {
        if self.tenant == ANONYMOUS { self.address_name() } else { self.tenant.clone() }
    }

    /// The address, or else the tenant.
    pub(super) fn address_name(&self) -> String {
        self.address.map_or_else(|| self.tenant.clone(), |address| address.to_string())
    }

    /// The key of a request in a quota. `values` has the results for the computed parts of the key.
    ///
    /// # Errors
    /// If the log lacks a part.
    pub(super) fn bucket(
        &self,
        entry: &Entry,
        configuration: &GatewayConfiguration,
        route: &Route,
        quota: &Quota,
        values: &[Option<String>],
    ) -> Result<Bucket, Gap> {
        let lacks = |input| Gap::input(input, quota.name.as_str());
        let mut values = values.iter();
        let mut key = Vec::new();
        for part in &quota.key {
            let value = match part {
                KeyPart::Tenant => self.tenant.clone(),
                KeyPart::Client => self.client_name().to_owned(),
                KeyPart::Route => route.name.to_string(),
                KeyPart::Address => self.address.ok_or_else(|| lacks("the address"))?.to_string(),
                KeyPart::Model => {
                    let found =
                        entry.model.as_ref().and_then(|it| ModelMatch::find(&configuration.models, it));
                    found.ok_or_else(|| lacks("the model"))?.model.name.to_string()
                }
                KeyPart::Value(_) => values.next().and_then(Option::as_deref).map_or_default(short),
                KeyPart::Header(_) => return Err(lacks("the headers")),
                KeyPart::Claim(_) => return Err(lacks("the claims")),
            };
            key.push((part.clone(), value));
        }
        Ok(Bucket { quota: quota.name.to_string(), key })
    }
}

/// Quotas count an IPv6 /64 as one address.
fn quota_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        other => other,
    }
}

/// The string itself if a simulated client can have that name, or else its hash.
fn short(logged: &str) -> String {
    if is_client_name(logged) { logged.to_owned() } else { format!("{:x}", Random::new(0, logged).draw()) }
}
