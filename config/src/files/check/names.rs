//! The names that a configuration defines, including those of sections with errors.

use std::collections::{BTreeMap, BTreeSet};

use crate::configuration::PartialConfiguration;
use crate::identity::Login;
use crate::quota::Quota;
use crate::route::Route;
use crate::section::Partial;
use crate::upstream::Protocol;

pub(super) struct Names<'a> {
    pub upstreams: BTreeSet<&'a str>,
    /// Those with `protocol: tcp`.
    pub tcp_upstreams: BTreeSet<&'a str>,
    /// Whether any route has `cache`.
    pub has_cache: bool,
    pub issuers: BTreeSet<&'a str>,
    /// The issuers that have `login`.
    pub logins: BTreeMap<&'a str, &'a Login>,
    pub quotas: BTreeMap<&'a str, &'a Partial<Quota>>,
    pub plans: BTreeSet<&'a str>,
    pub models: BTreeSet<&'a str>,
    pub listeners: BTreeSet<&'a str>,
    pub flags: BTreeSet<&'a str>,
}

impl<'a> Names<'a> {
    pub fn of(configuration: &'a PartialConfiguration) -> Self {
        let PartialConfiguration { upstreams, issuers, quotas, plans, models, flags, .. } = configuration;
        Self {
            upstreams: upstreams.iter().filter_map(|it| Some(it.name.as_ref()?.as_str())).collect(),
            tcp_upstreams: upstreams
                .iter()
                .filter(|it| it.protocol == Some(Protocol::Tcp))
                .filter_map(|it| Some(it.name.as_ref()?.as_str()))
                .collect(),
            has_cache: configuration.routes.iter().any(|route| matches!(route.cache, Some(Some(_)))),
            issuers: issuers.iter().filter_map(|it| Some(it.name.as_ref()?.as_str())).collect(),
            logins: issuers
                .iter()
                .filter_map(|it| Some((it.name.as_ref()?.as_str(), it.login.as_ref()?.as_ref()?)))
                .collect(),
            quotas: quotas.iter().filter_map(|it| Some((it.name.as_ref()?.as_str(), it))).collect(),
            plans: plans.iter().filter_map(|it| Some(it.name.as_ref()?.as_str())).collect(),
            models: models.iter().filter_map(|it| Some(it.name.as_ref()?.as_str())).collect(),
            listeners: configuration
                .listeners
                .iter()
                .filter_map(|it| Some(it.name.as_ref()?.as_str()))
                .collect(),
            flags: flags.iter().filter_map(|it| Some(it.name.as_ref()?.as_str())).collect(),
        }
    }

    /// Whether the route names a listener of the configuration.
    pub fn is_ordered(&self, route: &Partial<Route>) -> bool {
        route.matches.iter().flat_map(|it| &it.listeners).any(|name| self.listeners.contains(name.as_str()))
    }
}

pub(super) fn texts<'a>(names: &BTreeSet<&'a str>) -> impl Iterator<Item = &'a str> {
    names.iter().copied()
}
