//! Finds the entry of `models` for the name in a request, and the models and upstreams that a route can
//! reach.

use std::collections::BTreeSet;

use crate::action::NewPath;
use crate::ids::{ModelName, UpstreamName};
use crate::meter::{Api, Meter, Model};
use crate::route::Route;

impl ModelName {
    pub fn is_pattern(&self) -> bool {
        self.as_str().contains('*')
    }

    /// The text that `*` stands for in `name`, which is empty if this is not a pattern. `None`: `name` does
    /// not match.
    pub fn capture<'n>(&self, name: &'n str) -> Option<&'n str> {
        let Some((prefix, suffix)) = self.as_str().split_once('*') else {
            return (self.as_str() == name).then_some("");
        };
        // Dots alone could become a dot segment in the upstream's path.
        name.strip_prefix(prefix)?.strip_suffix(suffix).filter(|text| !text.trim_matches('.').is_empty())
    }

    fn expand(&self, capture: &str) -> String {
        self.as_str().replace('*', capture)
    }
}

/// An entry of `models`, and the text that its `*` has matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelMatch<'c> {
    pub model: &'c Model,
    capture: String,
}

impl<'c> ModelMatch<'c> {
    /// The entry with this exact name, or else the longest pattern that matches it.
    ///
    /// `models` must be all models, so that a pattern never stands in for an entry that a route or a plan
    /// excludes. For the same reason, a name that matches a better entry in another case matches nothing:
    /// some providers ignore case.
    pub fn find(models: &'c [Model], name: &str) -> Option<Self> {
        if let Some(model) = models.iter().find(|model| model.name.as_str() == name) {
            return Some(Self::of(model));
        }
        let matches = models.iter().filter(|model| matches_in_any_case(&model.name, name));
        let model = matches.max_by_key(|Model { name: own, .. }| {
            (!own.is_pattern(), own.as_str().len(), own.capture(name).is_some(), own)
        })?;
        Some(Self { model, capture: model.name.capture(name)?.to_owned() })
    }

    /// The entry itself, with `*` left in its names.
    pub fn of(model: &'c Model) -> Self {
        Self { model, capture: "*".to_owned() }
    }

    /// The name that clients use.
    pub fn name(&self) -> String {
        self.model.name.expand(&self.capture)
    }

    /// The name that the upstream receives.
    pub fn provider_model(&self) -> String {
        self.model.provider_model.as_ref().unwrap_or(&self.model.name).expand(&self.capture)
    }

    pub fn fallbacks(&self, models: &'c [Model]) -> impl Iterator<Item = Self> {
        self.model.fallbacks.iter().filter_map(move |name| Self::find(models, &name.expand(&self.capture)))
    }
}

fn matches_in_any_case(entry: &ModelName, name: &str) -> bool {
    let Some((prefix, suffix)) = entry.as_str().split_once('*') else {
        return entry.as_str().eq_ignore_ascii_case(name);
    };
    let name = name.as_bytes();
    name.len() > prefix.len() + suffix.len()
        && name[..prefix.len()].eq_ignore_ascii_case(prefix.as_bytes())
        && name[name.len() - suffix.len()..].eq_ignore_ascii_case(suffix.as_bytes())
}

impl Model {
    /// What replaces the part of the path before the endpoint of `api`.
    pub fn base_path_for(&self, api: Api) -> Option<&str> {
        match &self.openai_base_path {
            Some(path) if api.is_openai() => Some(path),
            _ => self.base_path.as_deref(),
        }
    }

    /// Whether requests of this API can run the model. One without output is for embeddings: elsewhere, its
    /// maximum of 0 could mean "unlimited".
    pub fn supports(&self, api: Api) -> bool {
        (self.api.is_empty() || self.api.contains(&api))
            && (api == Api::OpenaiEmbeddings || self.max_output_tokens > 0)
    }
}

impl Meter {
    /// The APIs through which the route serves a model.
    pub fn apis_of(&self, model: &Model) -> impl Iterator<Item = Api> {
        self.api.iter().copied().filter(move |api| model.supports(*api) && self.serves(&model.name))
    }
}

impl Route {
    /// The Azure deployment that the route's own path or rewrite selects, unless `models` has an entry for
    /// it.
    pub fn unlisted_deployment(&self, models: &[Model]) -> Option<&str> {
        let path = match self.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()) {
            Some(NewPath::Path(path) | NewPath::Prefix(path)) => path,
            Some(NewPath::Template(template)) => template.as_str(),
            None if self.strip_prefix => return None,
            None => self.matches.path.text(),
        };
        let name = path.split_once("/deployments/")?.1.split('/').next()?;
        (ModelName::parse(name).is_ok() && ModelMatch::find(models, name).is_none()).then_some(name)
    }

    /// Those of `models` that the route serves.
    pub fn served_models<'c>(&'c self, models: &'c [Model]) -> impl Iterator<Item = &'c Model> {
        self.meter
            .iter()
            .flat_map(move |meter| models.iter().filter(move |model| meter.apis_of(model).next().is_some()))
    }

    /// [`Route::upstreams`], followed by the further upstreams of the models that the route serves.
    pub fn upstreams_with_models<'c>(
        &'c self,
        models: &'c [Model],
    ) -> impl Iterator<Item = &'c UpstreamName> {
        let forwards = self.upstreams().next().is_some();
        let of_models = self.served_models(models).filter_map(|model| model.upstream.as_ref());
        let further: BTreeSet<&UpstreamName> =
            of_models.filter(|name| forwards && self.upstreams().all(|own| own != *name)).collect();
        self.upstreams().chain(further)
    }
}
