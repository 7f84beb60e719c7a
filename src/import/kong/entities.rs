//! Flattens Kong's entities. Each can be nested in its owner, or stand at the top level and refer to the
//! owner by name or ID.

use std::collections::{BTreeMap, BTreeSet};

use crate::Note;
use crate::source::{Item, Result};

/// Keys of any entity that do not affect traffic.
pub(super) const METADATA: &str = "id tags created_at updated_at ws_id cache_key _comment _ignore";
const SECTIONS: &str = "_format_version _transform _info _workspace _konnect _comment _ignore \
    _plugin_configs services routes upstreams targets consumers consumer_groups plugins keyauth_credentials \
    jwt_secrets acls";
const UNCONVERTED_SECTIONS: &str = "certificates ca_certificates snis vaults keys key_sets licenses \
    partials parameters rbac_roles custom_entities basicauth_credentials hmacauth_credentials \
    oauth2_credentials oauth2_tokens mtls_auth_credentials consumer_group_consumers";

pub(super) struct Entities<'a> {
    pub root: Item<'a>,
    /// Before format 3.0, a regular expression had no `~`.
    pub is_legacy: bool,
    pub services: Table<'a>,
    pub routes: Table<'a>,
    /// The service of each route.
    pub route_services: Vec<Option<usize>>,
    pub upstreams: Table<'a>,
    /// By upstream.
    pub targets: Vec<Vec<Item<'a>>>,
    pub consumers: Table<'a>,
    /// The enabled ones.
    pub plugins: Vec<Plugin<'a>>,
}

/// The entities of one kind.
pub(super) struct Table<'a> {
    pub items: Vec<Item<'a>>,
    /// By name and by ID.
    pub indexes: BTreeMap<&'a str, usize>,
}

pub(super) struct Plugin<'a> {
    pub index: usize,
    pub name: &'a str,
    pub item: Item<'a>,
    pub scope: Scope,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    pub route: Option<usize>,
    pub service: Option<usize>,
    pub consumer: Option<usize>,
    pub has_group: bool,
}

impl<'a> Table<'a> {
    fn new(items: Vec<Item<'a>>) -> Result<Self> {
        let mut indexes = BTreeMap::new();
        for (index, item) in items.iter().enumerate() {
            if !item.is_map() {
                return Err(item.expected("a map"));
            }
            for name in [item.get("name").or(item.get("username")).or(item.get("custom_id")), item.get("id")]
            {
                if name
                    .text()?
                    .and_then(|name| indexes.insert(name, index))
                    .is_some_and(|other| other != index)
                {
                    return Err(name.note("Another entity has the same name."));
                }
            }
        }
        Ok(Self { items, indexes })
    }

    /// Its name, or else its ID.
    pub fn name(&self, index: usize) -> Result<Option<&'a str>> {
        name_of(&self.items[index]).text()
    }

    fn resolve(&self, reference: Item<'a>) -> Result<Option<usize>> {
        if reference.is_null() {
            return Ok(None);
        }
        let name = if reference.is_map() { name_of(&reference) } else { reference };
        let index = self.indexes.get(name.required_text()?).copied();
        index.map(Some).ok_or_else(|| {
            name.note("The file has no such entity. Combine several files with `deck file merge`.")
        })
    }

    /// The children in `section` of each entity. At the top level, they name their owner in `owner`.
    pub fn children(&self, root: &Item<'a>, section: &str, owner: &str) -> Result<Vec<Vec<Item<'a>>>> {
        let mut children =
            self.items.iter().map(|item| item.get(section).items()).collect::<Result<Vec<_>>>()?;
        for child in root.get(section).items()? {
            let index = self.resolve(child.get(owner))?.ok_or_else(|| child.get(owner).expected("a name"))?;
            children[index].push(child);
        }
        Ok(children)
    }
}

fn name_of<'a>(item: &Item<'a>) -> Item<'a> {
    item.get("name").or(item.get("username")).or(item.get("custom_id")).or(item.get("id"))
}

impl<'a> Entities<'a> {
    pub fn read(root: &Item<'a>, warnings: &mut Vec<Note>) -> Result<Self> {
        root.reject_others(&format!("{SECTIONS} {UNCONVERTED_SECTIONS}"))?;
        warnings.extend(root.unconverted(SECTIONS)?);

        let services = Table::new(root.get("services").items()?)?;
        let mut routes = Vec::new();
        for (index, service) in services.items.iter().enumerate() {
            routes.extend(service.get("routes").items()?.into_iter().map(|route| (Some(index), route)));
        }
        for route in root.get("routes").items()? {
            routes.push((services.resolve(route.get("service"))?, route));
        }
        if routes.is_empty() {
            return Err(root.note("The file has no routes."));
        }
        let (route_services, routes) = routes.into_iter().unzip();

        let upstreams = Table::new(root.get("upstreams").items()?)?;
        let mut entities = Self {
            root: root.clone(),
            is_legacy: root.get("_format_version").number()?.is_none_or(|version| version < 3.0),
            services,
            routes: Table::new(routes)?,
            route_services,
            targets: upstreams.children(root, "targets", "upstream")?,
            upstreams,
            consumers: Table::new(root.get("consumers").items()?)?,
            plugins: Vec::new(),
        };
        entities.plugins = entities.read_plugins()?;
        Ok(entities)
    }

    /// Each entity that can have a `plugins` list, with the scope that it gives to those plugins.
    fn plugin_owners(&self) -> Result<Vec<(Item<'a>, Scope)>> {
        let global = Scope::default();
        let mut owners = vec![(self.root.clone(), global)];
        for (index, service) in self.services.items.iter().enumerate() {
            owners.push((service.clone(), Scope { service: Some(index), ..global }));
        }
        for (index, route) in self.routes.items.iter().enumerate() {
            owners.push((route.clone(), Scope { route: Some(index), ..global }));
        }
        for (index, consumer) in self.consumers.items.iter().enumerate() {
            owners.push((consumer.clone(), Scope { consumer: Some(index), ..global }));
        }
        for group in self.root.get("consumer_groups").items()? {
            owners.push((group, Scope { has_group: true, ..global }));
        }
        Ok(owners)
    }

    fn read_plugins(&self) -> Result<Vec<Plugin<'a>>> {
        let mut plugins = Vec::new();
        let mut seen = BTreeSet::new();
        for (owner, outer) in self.plugin_owners()? {
            for item in owner.get("plugins").items()? {
                if !item.get("enabled").flag_or(true)? {
                    continue;
                }

                let name = item.get("name").required_text()?;
                let scope = Scope {
                    route: outer.route.or(self.routes.resolve(item.get("route"))?),
                    service: outer.service.or(self.services.resolve(item.get("service"))?),
                    consumer: outer.consumer.or(self.consumers.resolve(item.get("consumer"))?),
                    has_group: outer.has_group || item.get("consumer_group").is_set(),
                };
                if !seen.insert((name, scope)) && !scope.has_group {
                    return Err(item.note("Another plugin has the same name and scope."));
                }
                plugins.push(Plugin { index: plugins.len(), name, item, scope });
            }
        }
        Ok(plugins)
    }

    /// A setting of an entity, or the file's default for its `kind`.
    pub fn setting(&self, kind: &str, entity: &Item<'a>, key: &str) -> Item<'a> {
        entity.get(key).or(self.root.get("_info").get("defaults").get(kind).get(key))
    }

    /// The plugins whose scope includes a route, the most specific first.
    pub fn plugins_of(&self, route: usize) -> Vec<&Plugin<'a>> {
        let applies = |scope: Scope| {
            scope.route.is_none_or(|own| own == route)
                && (scope.service.is_none() || scope.service == self.route_services[route])
        };
        let mut plugins: Vec<_> = self.plugins.iter().filter(|plugin| applies(plugin.scope)).collect();
        plugins.sort_by_key(|plugin| (plugin.scope.route.is_none(), plugin.scope.service.is_none()));
        plugins
    }
}
