//! `upstream-vhost`, with the variables that service meshes use to name the Service.

use crate::backend::ServicePort;

#[derive(Clone, PartialEq)]
pub(super) struct UpstreamHost(String);

impl UpstreamHost {
    /// `None` if it has another variable.
    pub fn parse(text: &str) -> Option<Self> {
        let host = Self(text.to_owned());
        (!host.expand("", "", "").contains('$')).then_some(host)
    }

    pub fn of(&self, port: &ServicePort) -> String {
        // The named port of a Service that is only assumed to exist has no number.
        let number: u16 = port.number.parse().unwrap_or(80);
        self.expand(&port.service.name, &port.service.namespace, &number.to_string())
    }

    fn expand(&self, service: &str, namespace: &str, port: &str) -> String {
        let mut host = self.0.clone();
        for (name, value) in [("service_name", service), ("namespace", namespace), ("service_port", port)] {
            host = host.replace(&format!("${name}"), value).replace(&format!("${{{name}}}"), value);
        }
        host
    }
}
