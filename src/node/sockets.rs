//! The listening sockets of a node, and their TLS certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use auth::service_tokens::ServiceTokens;
use auth::tls::files::CertificateStore;
use auth::tls::stored::StoredKeys;
use config::ids::ListenerName;
use config::node::{ControllerFile, HttpsFile, NodeFile, QuotaServiceFile};
use control::monitor::TlsListener;
use message::caller::Proxies;
use proxy::client::connection::PortSettings;
use proxy::client::listener::ListenSocket;
use world::fatal::Fatal;
use world::{Listener, Reserved, Share, World};

/// The sockets of the admin API and the health endpoint.
pub struct AdminSockets {
    pub local: Box<dyn Listener>,
    pub https: Option<Box<dyn Listener>>,
    pub controller: Option<Box<dyn Listener>>,
    pub health: Option<Box<dyn Listener>>,
}

impl AdminSockets {
    pub fn bind(world: &World, file: &NodeFile) -> Result<Self, Fatal> {
        let bind = |setting, address, share| {
            world.net.bind(address, share).map_err(|error| Fatal::listen(setting, address, &error))
        };
        let health = file.health.as_ref();
        let https = file.admin_https.as_ref();
        Ok(Self {
            local: bind("admin.listen", file.admin, Share::Private)?,
            controller: file
                .admin_controller
                .as_ref()
                .map(|it| bind("admin.controller.listen", it.listen, Share::Exclusive))
                .transpose()?,
            health: health
                .map(|health| bind("health.listen", health.listen, Share::Exclusive))
                .transpose()?,
            https: https
                .map(|https| bind("admin.https.listen", https.listen, Share::Exclusive))
                .transpose()?,
        })
    }
}

/// The certificate and token files of the listeners that are configured.
pub struct Certificates {
    pub clients: Option<CertificateStore>,
    /// For the named listeners that have their own `client_ca`. The others use `clients`.
    pub mutual_tls: BTreeMap<ListenerName, CertificateStore>,
    pub admin: Option<CertificateStore>,
    pub controller: Option<CertificateStore>,
    pub quota_service: Option<CertificateStore>,
    pub service_tokens: Arc<ServiceTokens>,
}

impl Certificates {
    pub fn read(world: &World, file: &NodeFile) -> Result<Self, Fatal> {
        let read = |setting: &str, https: Option<&HttpsFile>| {
            let files = https.map(|https| CertificateStore::read(world, https)).transpose();
            files.map_err(|error| Fatal::Setup(format!("{setting}: {error}")))
        };

        let tokens = ServiceTokens::read(world, file);
        let clients = read("https.certificates", file.https.as_ref())?;
        let mut mutual_tls = BTreeMap::new();
        for (name, https) in file.mutual_tls_listeners() {
            let store = read(&format!("listeners.{name}"), Some(&https))?;
            mutual_tls.extend(store.map(|store| (name.clone(), store)));
        }

        let admin = read("admin.https", file.admin_https.as_ref())?;
        let controller_https = file.admin_controller.as_ref().map(ControllerFile::https);
        let controller = read("admin.controller", controller_https.as_ref())?;

        let service_https = file.quota_service.as_ref().and_then(QuotaServiceFile::https);
        let quota_service = read("quota_service.tls", service_https.as_ref())?;
        let tokens = tokens.map_err(|error| Fatal::Setup(format!("quota_service.tokens: {error}")))?;

        Ok(Self { clients, mutual_tls, admin, controller, quota_service, service_tokens: tokens.into() })
    }

    /// Only the client listeners serve the certificates that the cluster stores.
    pub fn serve_stored(&self, stored: &Arc<StoredKeys>) {
        self.clients
            .iter()
            .chain(self.mutual_tls.values())
            .for_each(|store| store.serve_stored(stored.clone()));
    }

    pub fn listeners(&self) -> Vec<TlsListener> {
        let all = [("https", &self.clients), ("admin", &self.admin), ("quota-service", &self.quota_service)];
        all.into_iter()
            .filter_map(|(name, files)| Some(TlsListener { name, active: files.as_ref()?.active() }))
            .collect()
    }
}

/// The client ports and the port of the quota service: reserved at startup, and opened when the node is
/// ready.
pub struct ClientPorts {
    ports: Vec<Port>,
    /// Shared with the listeners of the gateway configuration.
    pub proxies: Arc<Proxies>,
}

struct Port {
    /// The key in the node configuration.
    setting: String,
    reserved: Reserved,
    port_settings: PortSettings,
}

impl ClientPorts {
    /// - `stopping`: see [`PortSettings::stopping`].
    pub fn reserve(
        world: &World,
        file: &NodeFile,
        certificates: &Certificates,
        stopping: &Arc<AtomicBool>,
    ) -> Result<Self, Fatal> {
        let limits = &file.limits;
        let acceptor = |files: &CertificateStore| {
            files.acceptor(limits.tls_handshakes_max, limits.tls_handshake_timeout)
        };
        let proxies = Arc::new(Proxies::new(&file.http));
        let plain = PortSettings { proxies, stopping: stopping.clone(), ..PortSettings::default() };
        let secure = PortSettings { tls: certificates.clients.as_ref().map(acceptor), ..plain.clone() };
        let service = PortSettings {
            tls: certificates.quota_service.as_ref().map(acceptor),
            quota_service: Some(Arc::clone(&certificates.service_tokens)),
            ..plain.clone()
        };

        let named = file.listeners.iter().map(|(name, listener)| {
            let tls = match certificates.mutual_tls.get(name) {
                Some(files) => Some(acceptor(files)),
                None if listener.tls => secure.tls.clone(),
                None => None,
            };
            let port_settings = PortSettings { name: Some(name.clone()), tls, ..plain.clone() };
            (format!("listeners.{name}"), Some(listener.listen), port_settings)
        });
        let http = PortSettings { is_acme_only: file.http.is_acme_only(), ..plain.clone() };
        let built_in = [
            ("http".to_owned(), file.http.listen, http),
            ("https".to_owned(), file.https.as_ref().map(|https| https.listen), secure.clone()),
            ("quota_service".to_owned(), file.quota_service.as_ref().map(|service| service.listen), service),
        ];

        let mut ports = Vec::new();
        for (section, address, port_settings) in built_in.into_iter().chain(named) {
            let Some(address) = address else { continue };
            let setting = format!("{section}.listen");
            let reserved =
                world.net.reserve(address).map_err(|error| Fatal::listen(&setting, address, &error))?;
            ports.push(Port { setting, reserved, port_settings });
        }
        Ok(Self { ports, proxies: plain.proxies })
    }

    /// The key in the node configuration of each port.
    pub fn settings_by_port(&self) -> BTreeMap<u16, String> {
        self.ports.iter().map(|port| (port.reserved.address.port(), port.setting.clone())).collect()
    }

    /// Opens one socket per worker and port.
    pub fn open(&self, world: &World, workers: u16) -> Result<Vec<Vec<ListenSocket>>, Fatal> {
        let share = if workers == 1 { Share::Exclusive } else { Share::ReusePort };
        let open = |port: &Port| {
            let address = port.reserved.address;
            let socket = world
                .net
                .bind(address, share)
                .map_err(|error| Fatal::listen(&port.setting, address, &error))?;
            Ok(ListenSocket::new(socket, port.port_settings.clone()))
        };
        (0..workers).map(|_| self.ports.iter().map(open).collect()).collect()
    }
}
