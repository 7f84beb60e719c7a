//! Compares two versions of one operation, and collects the pairs of schemas that are left to compare.

use std::collections::BTreeMap;

use config::access::CredentialLocation;
use config::contract::Impact::{self, Breaking, Unclassified};
use config::contract::Location;

use super::schemas::Mode;
use super::sunset;
use crate::structure::operations_of;
use crate::{
    Api, Body, Findings, Located, Operation, Parameter, Requirement, Scheme, Style, members, strings,
};

pub(super) struct OperationDiff<'a, 'd> {
    old: &'a Api<'d>,
    new: &'a Api<'d>,
    pub changes: Vec<(Impact, String)>,
    /// Each with its place in the operation, and its old and new version.
    pub schemas: Vec<(String, Mode, [Option<Located<'d>>; 2])>,
}

impl<'a, 'd> OperationDiff<'a, 'd> {
    pub fn new(old: &'a Api<'d>, new: &'a Api<'d>) -> Self {
        Self { old, new, changes: Vec::new(), schemas: Vec::new() }
    }

    pub fn add(&mut self, impact: Impact, text: impl Into<String>) {
        self.changes.push((impact, text.into()));
    }

    pub fn operation(&mut self, before: &Operation<'d>, after: &Operation<'d>) {
        if before.id != after.id && before.at.get("operationId").is_some() {
            self.add(Unclassified, format!("the operationId changed to {}", after.id));
        }
        if sunset(after.at.value).is_some_and(|date| Some(date) < sunset(before.at.value)) {
            self.add(Breaking, "the sunset date is now earlier");
        }
        if before.multi_segment.is_some() && before.multi_segment != after.multi_segment {
            self.add(Breaking, "a path parameter no longer spans segments");
        }

        self.parameters(before, after);
        before.security.iter().for_each(|old| self.security(old, &after.security));
        let is_public = |operation: &Operation<'_>| {
            operation.security.iter().any(|requirement| requirement.schemes.is_empty())
        };
        if is_public(after) && !is_public(before) {
            self.add(Unclassified, "authentication is no longer required");
        }

        self.body(&before.body, &after.body);
        self.responses(&before.at, &after.at);
        let successors = callbacks(self.new, &after.at);
        for (name, old) in callbacks(self.old, &before.at) {
            self.outgoing(&format!("callback {name}"), &old, successors.get(&name));
        }
    }

    /// Compares a webhook or a callback. Clients receive its body, as they do a response.
    pub fn outgoing(&mut self, place: &str, before: &Located<'d>, after: Option<&Located<'d>>) {
        let Some(after) = after else { return self.add(Breaking, format!("{place} was removed")) };
        self.received_content(
            place,
            resolve(self.old, before.get("requestBody")),
            resolve(self.new, after.get("requestBody")),
        );
    }

    fn parameters(&mut self, before: &Operation<'d>, after: &Operation<'d>) {
        let is_same = |old: &Parameter<'_>, new: &Parameter<'_>| match (old.location, new.location) {
            (Location::Path, Location::Path) => before.position(&old.name) == after.position(&new.name),
            (was, is) => was == is && old.name == new.name,
        };
        let name = |parameter: &Parameter<'_>| {
            format!("{} parameter {}", parameter.location.as_str(), parameter.name)
        };

        for new in &after.parameters {
            let old = before.parameters.iter().find(|old| is_same(old, new));
            if new.is_required && new.location != Location::Path && !old.is_some_and(|old| old.is_required) {
                self.add(Breaking, format!("{} is now required", name(new)));
            }
            match old {
                Some(old) => self.parameter(name(new), old, new),
                None if new.location == Location::Path => {
                    let mode = Mode::Parameter { is_delimited: true };
                    self.schemas.push((name(new), mode, [None, new.schema.clone()]));
                }
                None if new.is_required => {}
                None => {
                    self.add(Unclassified, format!("{} was added, so its value is now validated", name(new)))
                }
            }
        }

        for old in &before.parameters {
            if !after.parameters.iter().any(|new| is_same(old, new)) {
                self.add(Unclassified, format!("{} was removed", name(old)));
            }
        }
    }

    fn parameter(&mut self, name: String, old: &Parameter<'d>, new: &Parameter<'d>) {
        let [was_array, was_object] = composite_types(self.old, old.schema.as_ref());
        let [is_array, is_object] = composite_types(self.new, new.schema.as_ref());
        let was_composite = was_array || was_object;

        let keeps_style = match (old.style, new.style) {
            (Style::Form(_), Style::Form(_)) if !was_composite => true,
            (Style::Simple, Style::Simple) if !was_object => true,
            (Style::DeepObject, Style::DeepObject) | (Style::Json, Style::Json) => true,
            (before, after) => before == after && (!was_composite || old.explode == new.explode),
        };
        let loses_type = (was_array && !is_array) || (was_object && !is_object);
        if !keeps_style || (new.style != Style::Json && loses_type) {
            self.add(Breaking, format!("{name} is serialized differently"));
        }

        if is_object && !was_object && new.explode && matches!(new.style, Style::Form(_)) {
            self.add(
                Unclassified,
                format!("{name} can be an object, so each of its properties is now validated as a parameter"),
            );
        }
        if old.allows_empty && !new.allows_empty {
            self.add(Breaking, format!("{name} may no longer be empty"));
        }

        let mode = match new.style {
            Style::Json => Mode::Request,
            Style::Form(_) if !was_composite => Mode::Parameter { is_delimited: !new.explode },
            Style::Simple if !was_composite => Mode::Parameter { is_delimited: true },
            _ => Mode::Text,
        };
        self.schemas.push((name, mode, [old.schema.clone(), new.schema.clone()]));
    }

    /// A caller that met the requirement `old` must meet one of `after`.
    fn security(&mut self, old: &Requirement, after: &[Requirement]) {
        let changes = after
            .iter()
            .map(|new| Vec::from_iter(new.schemes.iter().flat_map(|scheme| self.scheme(old, scheme))));
        let least =
            changes.min_by_key(|all| (all.iter().filter(|change| change.0 == Breaking).count(), all.len()));
        self.changes.extend(least.unwrap_or_default());
    }

    /// What keeps a caller that meets `old` from meeting the scheme `new`.
    fn scheme(&self, old: &Requirement, new: &Scheme) -> Vec<(Impact, String)> {
        // A scheme counts as renamed only if its old name is gone. Otherwise the two may stand for different
        // issuers or keys.
        let is_renamed = |held: &&Scheme| {
            held.credential == new.credential
                && self.new.scheme_definition(&held.name).is_null()
                && self.old.scheme_definition(&new.name).is_null()
        };
        let namesake = old.schemes.iter().find(|held| held.name == new.name);
        let Some(held) = namesake.or_else(|| old.schemes.iter().find(is_renamed)) else {
            let needed = if old.schemes.is_empty() {
                "authentication".to_owned()
            } else {
                format!("the security scheme {}", new.name)
            };
            return vec![(Breaking, format!("{needed} is now required"))];
        };

        let scopes = new.scopes.difference(&held.scopes);
        let mut changes =
            Vec::from_iter(scopes.map(|scope| (Breaking, format!("the scope {scope} is now required"))));

        let before = self.old.scheme_definition(&held.name);
        let after = self.new.scheme_definition(&new.name);
        let has_other_flow = members(&before["flows"]).any(|(name, flow)| {
            ["authorizationUrl", "tokenUrl"].iter().any(|url| flow[url] != after["flows"][name][url])
        });
        if held.credential != new.credential {
            changes.push((Breaking, format!("the security scheme {} has another type", new.name)));
        } else if held.place != new.place {
            changes.push((Breaking, format!("the API key moved from {} to {}", place(held), place(new))));
        } else if has_other_flow || before["openIdConnectUrl"] != after["openIdConnectUrl"] {
            changes.push((
                Unclassified,
                format!("the flows or URLs of the security scheme {} changed", new.name),
            ));
        }
        changes
    }

    fn body(&mut self, before: &Body<'d>, after: &Body<'d>) {
        if after.is_required && !before.is_required {
            self.add(Breaking, "the request body is now required");
        }
        if before.content.is_empty() && !after.content.is_empty() && !after.is_required {
            self.add(Unclassified, "the request body was added, so its value is now validated");
        }

        // A new media type can take over requests from a range, or from one with fewer parameters.
        let added = after.content.keys().filter(|name| !before.content.contains_key(*name));
        for sent in before.content.keys().chain(added) {
            let Some(old) = selected(&before.content, sent) else { continue };
            let Some(new) = selected(&after.content, sent) else {
                self.add(Breaking, format!("request body: the media type {sent} was removed"));
                continue;
            };

            let is_form = matches!(
                Body::essence(sent).as_str(),
                "application/x-www-form-urlencoded" | "multipart/form-data"
            );
            if is_form {
                self.encodings(old, new);
            }
            let mode = if is_form { Mode::Text } else { Mode::Request };
            self.schemas.push(("request body".to_owned(), mode, [old, new].map(Body::schema)));
        }
    }

    fn encodings(&mut self, old: &Located<'d>, new: &Located<'d>) {
        let [before, after] = [old, new].map(Body::encodings);
        let parts = self.old.flatten(old.value.get("schema"), &COMBINATORS);
        let [was, is] = [&before, &after]
            .map(|all| move |name: &str| all.get(name).copied().unwrap_or((Style::Form(','), true)));
        let fields = parts.into_iter().flat_map(|part| members(&part["properties"]));
        for (name, _) in fields.filter(|(name, _)| was(name) != is(name)) {
            self.add(Breaking, format!("request body /{name} is serialized differently"));
        }
    }

    fn responses(&mut self, before: &Located<'d>, after: &Located<'d>) {
        let api = self.new;
        let successor = |status: &str| resolve(api, after.get("responses")?.get(status));

        for (status, old) in entries(before.get("responses")).filter(|(status, _)| !status.starts_with("x-"))
        {
            let place = format!("response {status}");
            let Some(old) = resolve(self.old, Some(old)) else { continue };
            let Some(new) = successor(status).or_else(|| successor(&format!("{}XX", status.get(..1)?)))
            else {
                let impact = if status.starts_with('2') { Breaking } else { Unclassified };
                self.add(impact, format!("{place} was removed"));
                continue;
            };

            self.response_headers(&place, &old, &new);
            self.received_content(&place, Some(old), Some(new));
        }
    }

    fn response_headers(&mut self, place: &str, old: &Located<'d>, new: &Located<'d>) {
        for (name, header) in entries(old.get("headers")) {
            let place = format!("{place}, header {name}");
            let Some(header) = resolve(self.old, Some(header)) else { continue };
            let found = entries(new.get("headers")).find(|(other, _)| other.eq_ignore_ascii_case(name));
            let Some(successor) = resolve(self.new, found.map(|entry| entry.1)) else {
                self.add(Breaking, format!("{place} was removed"));
                continue;
            };

            if header.value["required"] == true && successor.value["required"] != true {
                self.add(Breaking, format!("{place} is now optional"));
            }
            self.schemas.push((
                place,
                Mode::Response,
                [header, successor].map(|version| version.get("schema")),
            ));
        }
    }

    fn received_content(&mut self, place: &str, before: Option<Located<'d>>, after: Option<Located<'d>>) {
        let [before, after] = [before, after].map(|owner| {
            BTreeMap::from_iter(
                entries(owner.and_then(|owner| owner.get("content")))
                    .filter(|(name, _)| Body::is_media_type(name))
                    .map(|(name, at)| (Body::normalize(name), at)),
            )
        });

        for (media_type, old) in &before {
            let within_range = || {
                after
                    .iter()
                    .find(|(name, _)| Body::specificity(media_type, name).is_some())
                    .map(|entry| entry.1)
            };
            let Some(new) = selected(&after, media_type).or_else(within_range) else {
                self.add(Breaking, format!("{place}: the media type {media_type} was removed"));
                continue;
            };
            for key in ["schema", "itemSchema"].into_iter().filter(|key| old.value.get(key).is_some()) {
                self.schemas.push((place.to_owned(), Mode::Response, [old.get(key), new.get(key)]));
            }
        }
    }
}

const COMBINATORS: [&str; 3] = ["allOf", "anyOf", "oneOf"];

/// Whether a schema declares an array, and whether it declares an object. Only then is a parameter read as
/// one.
fn composite_types<'d>(api: &Api<'d>, schema: Option<&Located<'d>>) -> [bool; 2] {
    let parts = api.flatten(schema.map(|schema| schema.value), &COMBINATORS);
    [("array", "items"), ("object", "properties")].map(|(name, keyword)| {
        parts
            .iter()
            .any(|part| part.get(keyword).is_some() || strings(&part["type"]).any(|kind| kind == name))
    })
}

/// The entry of `content` that applies to the media type `sent`.
fn selected<'c, 'd>(content: &'c BTreeMap<String, Located<'d>>, sent: &str) -> Option<&'c Located<'d>> {
    let matching = content.iter().filter_map(|(declared, at)| Some((Body::specificity(declared, sent)?, at)));
    content.get(sent).or_else(|| matching.max_by_key(|entry| entry.0).map(|entry| entry.1))
}

fn place(scheme: &Scheme) -> String {
    match &scheme.place {
        Some(CredentialLocation::Header(name)) => format!("the header {name}"),
        Some(CredentialLocation::Query(name)) => format!("the query parameter {name}"),
        Some(CredentialLocation::Cookie(name)) => format!("the cookie {name}"),
        _ => "an unspecified place".to_owned(),
    }
}

fn entries<'d>(map: Option<Located<'d>>) -> impl Iterator<Item = (&'d str, Located<'d>)> {
    Findings::default().entries(map).into_iter()
}

fn resolve<'d>(api: &Api<'d>, at: Option<Located<'d>>) -> Option<Located<'d>> {
    api.resolve(at?, &mut Findings::default())
}

/// The operations of a map of path items, by method and key.
pub(super) fn by_endpoint(items: Option<Located<'_>>) -> BTreeMap<String, Located<'_>> {
    let operations = entries(items).flat_map(|(key, item)| {
        operations_of(&item)
            .into_iter()
            .map(move |(method, at)| (format!("{} {key}", method.to_ascii_uppercase()), at))
    });
    operations.collect()
}

fn callbacks<'d>(api: &Api<'d>, operation: &Located<'d>) -> BTreeMap<String, Located<'d>> {
    entries(operation.get("callbacks"))
        .flat_map(|(_, callback)| by_endpoint(resolve(api, Some(callback))))
        .collect()
}
