//! The steps of a translation.

use config::gateway::GatewayConfiguration;

use crate::builder::Builder;
use crate::gateway::Gateways;
use crate::gateway_class;
use crate::ingress::Ingresses;
use crate::input::{Observed, Settings};
use crate::installation::Installation;
use crate::object::{Kind, Objects};
use crate::output::Translation;
use crate::route::AddedRoute;
use crate::spec::Spec;

/// Translates objects on top of one base configuration. Earlier calls affect only the speed of later ones.
pub struct Translator(Installation);

impl Translator {
    /// `base` must be valid.
    pub fn new(base: GatewayConfiguration, settings: Settings) -> Self {
        Self(Installation::new(base, settings))
    }

    /// Never fails: an invalid object gets a condition and an event.
    pub fn translate(&mut self, objects: &Objects, observed: &Observed) -> Translation {
        let mut builder = Builder::new(&mut self.0, objects, observed);
        for object in Kind::ALL.into_iter().flat_map(|kind| objects.of_kind(kind)) {
            if let Spec::Malformed(error) = &object.spec {
                builder.error(object, "Invalid", error);
            }
        }

        // Routes refer to these objects, so they come first.
        gateway_class::set_statuses(&mut builder);
        builder.add_policies();
        builder.add_backend_tls_policies();
        let mut ingresses = Ingresses::new(&mut builder);
        let mut gateways = Gateways::new(&mut builder);

        let mut routes = Vec::new();
        for object in objects.oldest_first(&[&Kind::ROUTES[..], &[Kind::Ingress]].concat()) {
            match (object.key.kind, &object.spec) {
                (Kind::Ingress, Spec::Malformed(_)) => {}
                (Kind::Ingress, _) => ingresses.add(object, &mut builder),
                _ => routes.push(AddedRoute::add(object, &mut gateways, &mut builder)),
            }
        }

        builder.warn_about_policies();
        let closed = builder.close_bypasses();
        for route in routes {
            route.set_status(&closed, &mut builder);
        }
        ingresses.finish(&mut builder);
        gateways.set_statuses(&mut builder);
        builder.set_backend_tls_statuses();

        let translation = builder.finish();
        self.0.memos.routes.sweep();
        self.0.memos.policies.sweep();
        self.0.memos.certificates.sweep();
        translation
    }
}
