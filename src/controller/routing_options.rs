//! The flags that `run`, `check` and `translate` share. Each is also a value of the chart, under `controller`.

use kubernetes::{HostSharing, Settings};

#[derive(clap::Args)]
pub struct RoutingOptions {
    /// Who gets a host that the Ingresses of several namespaces name, unless a team reserves it.
    #[arg(long, value_enum, default_value_t = HostSharingFlag::Exclusive)]
    host_sharing: HostSharingFlag,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum HostSharingFlag {
    /// The first namespace gets the whole host.
    Exclusive,
    /// Each namespace gets its own paths, as in ingress-nginx.
    Merge,
}

impl RoutingOptions {
    pub fn settings(&self) -> Settings {
        let host_sharing = match self.host_sharing {
            HostSharingFlag::Exclusive => HostSharing::Exclusive,
            HostSharingFlag::Merge => HostSharing::Merge,
        };
        Settings { host_sharing, ..Settings::default() }
    }
}
