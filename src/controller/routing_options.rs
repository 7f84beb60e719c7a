//! The flags that `run`, `check` and `translate` share. Each is also a value of the chart, under
//! `controller`.

use config::profile::Profile;
use kubernetes::{HostSharing, Settings};

#[derive(clap::Args)]
pub struct RoutingOptions {
    /// Who gets a host that the Ingresses of several namespaces name, unless a team reserves it.
    #[arg(long, value_enum, default_value_t = HostSharingFlag::Exclusive)]
    host_sharing: HostSharingFlag,
    /// Honor the annotation `ssl-passthrough` of Ingresses.
    #[arg(long)]
    ssl_passthrough: bool,
    /// The profile of routes whose policy names none.
    #[arg(long, value_enum, default_value_t = ProfileFlag::Transparent)]
    profile: ProfileFlag,
    /// The most connections from one worker to one Service port, unless a policy has `connections_max`.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    connections_max: Option<u32>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum ProfileFlag {
    /// For applications that expect a plain reverse proxy.
    Transparent,
    /// For APIs: tight limits, and unusual requests are rejected.
    Strict,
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
        let profile = match self.profile {
            ProfileFlag::Transparent => Profile::Transparent,
            ProfileFlag::Strict => Profile::Strict,
        };
        Settings {
            host_sharing,
            ssl_passthrough: self.ssl_passthrough,
            profile,
            connections_max: self.connections_max,
            ..Settings::default()
        }
    }
}
