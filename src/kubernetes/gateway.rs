//! Gateway: one listener of the configuration for each of its ports, and a Service.

pub(crate) mod listener;
mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::json;

use self::listener::GatewayListener;
use crate::builder::Builder;
use crate::condition::{self, ACCEPTED, Cause, PROGRAMMED, StatusCondition};
use crate::gateway_class;
use crate::input::Settings;
use crate::object::{Kind, Object, ObjectKey};
use crate::policy;
use crate::service::{self, Address, Exposure, ServiceRequest};
use crate::spec::Spec;
use crate::spec::gateway::{GatewayBody, GatewaySpec};

/// Limits of the CRD.
const LISTENERS_MAX: usize = 64;
const ADDRESSES_MAX: usize = 16;

/// The Gateways of this controller.
pub(crate) struct Gateways<'a>(pub BTreeMap<ObjectKey, Gateway<'a>>);

pub(crate) struct Gateway<'a> {
    object: &'a Arc<Object>,
    pub listeners: Vec<GatewayListener<'a>>,
    /// Why it is not accepted, whatever its listeners.
    rejection: Option<Cause>,
    requested_address: Option<IpAddr>,
    exposure: Exposure,
}

impl<'a> Gateways<'a> {
    pub(crate) fn new(builder: &mut Builder<'a>) -> Self {
        let mut gateways = BTreeMap::new();
        for object in builder.objects.oldest_first(&[Kind::Gateway]) {
            let Spec::Gateway(spec) = &object.spec else { continue };
            let service = service::name(builder.settings, Some(&object.key));
            let class = match builder.objects.get(Kind::GatewayClass, "", &spec.gateway_class_name) {
                Some(class) => gateway_class::accept(class, builder.settings),
                // The Service shows that the Gateway was ours, so its status must be corrected.
                None => builder.has_service(Some(&object.key)).then(|| {
                    Err(Cause::new(
                        "Invalid",
                        format_args!("GatewayClass {} does not exist.", spec.gateway_class_name),
                    ))
                }),
            };
            let Some(class) = class else { continue };
            builder.retained_services.insert(service);
            gateways.insert(object.key.clone(), Gateway::new(object, spec, class, builder));
        }
        Self(gateways)
    }

    /// Call it after the routes have attached.
    pub(crate) fn set_statuses(&self, builder: &mut Builder<'_>) {
        self.0.values().for_each(|gateway| gateway.set_status(builder));
    }
}

impl<'a> Gateway<'a> {
    fn new(
        object: &'a Arc<Object>,
        spec: &'a GatewaySpec,
        class: Result<(), Cause>,
        builder: &mut Builder<'_>,
    ) -> Self {
        let mut gateway = Self {
            object,
            listeners: Vec::new(),
            rejection: None,
            requested_address: None,
            exposure: Exposure::default(),
        };
        let body = match &spec.body.0 {
            Ok(body) => body,
            Err(error) => return Self { rejection: Some(Cause::new("Invalid", error)), ..gateway },
        };

        // The listeners of a rejected Gateway get a status too.
        let specs = body.listeners.iter().take(LISTENERS_MAX);
        gateway.listeners = specs.map(|spec| GatewayListener::new(object, body, spec, builder)).collect();

        let validated = class.and_then(|()| validate(object, body));
        let address = match validated.and_then(|()| requested_address(body, builder.settings)) {
            Ok(address) => address,
            Err(cause) => return Self { rejection: Some(cause), ..gateway },
        };
        if body.allowed_listeners.is_some() || body.default_scope.is_some() {
            builder.warn(
                object,
                "UnsupportedValue",
                "`allowedListeners` and `defaultScope` are not supported, and have no effect.",
            );
        }

        listener::open_all(&object.key, &mut gateway.listeners, builder);
        gateway.requested_address = address;
        gateway.exposure = builder.expose(Some(ServiceRequest {
            gateway: object,
            infrastructure: &body.infrastructure,
            address,
        }));
        gateway
    }

    fn accepted(&self) -> StatusCondition<'static> {
        let invalid = self.listeners.iter().filter(|listener| listener.rejection.is_some());
        let invalid: Vec<&str> = invalid.map(|listener| listener.spec.name.as_str()).collect();
        if self.rejection.is_some() || invalid.is_empty() {
            return StatusCondition::unless(ACCEPTED, self.rejection.as_ref());
        }
        let cause = Cause::new(
            "ListenersNotValid",
            format_args!("These listeners are not accepted: {}.", invalid.join(", ")),
        );
        StatusCondition { r#type: ACCEPTED, status: invalid.len() < self.listeners.len(), cause }
    }

    fn why_not_programmed(&self, settings: &Settings) -> Option<Cause> {
        let service =
            format!("Service {}/{}", settings.namespace, service::name(settings, Some(&self.object.key)));
        let addresses = &self.exposure.addresses;
        if let Some(failure) = self.listeners.iter().find_map(|listener| listener.node_failure.clone()) {
            Some(failure)
        } else if self.listeners.iter().all(|listener| listener.serving.is_none()) {
            Some(Cause::new("Invalid", "No listener is served."))
        } else if addresses.is_empty() {
            Some(Cause::new("AddressNotAssigned", format_args!("{service} has no address yet.")))
        } else if self.requested_address.is_some_and(|ip| !addresses.contains(&Address::Ip(ip.to_string()))) {
            Some(Cause::new(
                "AddressNotUsable",
                format_args!("The load balancer gave {service} another address than the requested one."),
            ))
        } else {
            (!self.exposure.has_ports)
                .then(|| Cause::new("Pending", format_args!("{service} does not have all ports yet.")))
        }
    }

    fn set_status(&self, builder: &mut Builder<'_>) {
        let object = self.object;
        builder.report(object, &self.rejection);
        let programmed =
            StatusCondition::unless(PROGRAMMED, self.why_not_programmed(builder.settings).as_ref());
        let conditions =
            condition::merge(object, &object.status, vec![self.accepted(), programmed], builder.observed);
        // An invalid Gateway keeps its addresses, because external-dns would delete its records.
        let addresses = builder.addresses_of(&object.key);
        let addresses = addresses.iter().take(ADDRESSES_MAX).map(|address| match address {
            Address::Ip(ip) => json!({"type": "IPAddress", "value": ip}),
            Address::Hostname(name) => json!({"type": "Hostname", "value": name}),
        });
        let listeners = self.listeners.iter().map(|listener| listener.status(object, builder)).collect();
        let fields =
            [("conditions", conditions), ("addresses", addresses.collect()), ("listeners", listeners)];
        builder.set_status(object, condition::status_with(object, fields));
    }
}

fn validate(object: &Object, body: &GatewayBody) -> Result<(), Cause> {
    let names: BTreeSet<&String> = body.listeners.iter().map(|listener| &listener.name).collect();
    if names.len() < body.listeners.len() || !(1..=LISTENERS_MAX).contains(&names.len()) {
        Err(Cause::new(
            "Invalid",
            format_args!("A Gateway needs 1 to {LISTENERS_MAX} listeners with unique names."),
        ))
    } else if policy::is_annotated(object) {
        Err(Cause::new(
            "Invalid",
            "A Gateway cannot have a policy. Move `quorumgate.dev/policy` to each route.",
        ))
    } else if body.infrastructure.parameters_ref.is_some() {
        Err(Cause::new("InvalidParameters", "`infrastructure.parametersRef` is not supported."))
    } else if !body.tls.backend.is_empty() {
        Err(Cause::new("Invalid", "A client certificate for backends (`tls.backend`) is not supported."))
    } else {
        Ok(())
    }
}

/// Only a load balancer may assign an address. With `externalIPs`, a Gateway could intercept the traffic to
/// any address.
fn requested_address(body: &GatewayBody, settings: &Settings) -> Result<Option<IpAddr>, Cause> {
    let unsupported = || {
        Cause::new(
            "UnsupportedAddress",
            "`addresses` may have one IP address, and only with Services of the type LoadBalancer.",
        )
    };

    let mut requested = None;
    for address in &body.addresses {
        if address.r#type.as_ref().is_some_and(|name| name != "IPAddress") {
            return Err(unsupported());
        }
        if address.value.is_empty() {
            continue;
        }
        if requested.is_some() || settings.service_type != "LoadBalancer" {
            return Err(unsupported());
        }
        requested = Some(address.value.parse().map_err(|_| unsupported())?);
    }
    Ok(requested)
}
