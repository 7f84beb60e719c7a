//! `quorumgate-controller check` and `translate`: the translator on files, without a cluster.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use config::gateway::GatewayConfiguration;
use config::printable;
use gateway_io::bounded_read;
use gateway_io::print::{notice, output};
use kubernetes::{
    CONTROLLER_NAME, Kind, Object, ObjectKey, Objects, Observed, Settings, Translation, Translator,
    is_valid_name,
};
use loader::input::list_files;
use serde_json::json;

use crate::error::ControllerError;
use crate::routing_options::RoutingOptions;
use crate::{base, system};

/// The kinds that belong to one controller.
const SERVED_KINDS: [Kind; 6] =
    [Kind::Gateway, Kind::HttpRoute, Kind::GrpcRoute, Kind::TlsRoute, Kind::TcpRoute, Kind::Ingress];

#[derive(clap::Args)]
pub struct Options {
    /// Manifests in YAML or JSON: files, directories, or `-` for standard input.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// The chart's gateway configuration, with the issuers, quotas and teams that RoutePolicies need.
    /// `quorumgate check` prints its warnings.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The namespace of objects that name none.
    #[arg(long, short, default_value = "default")]
    namespace: String,
    /// Treat this GatewayClass as quorumgate's.
    #[arg(long, value_name = "NAME", default_value = "quorumgate")]
    gateway_class: String,
    /// Treat this IngressClass, such as nginx, as quorumgate's and as the default.
    #[arg(long, value_name = "NAME", default_value = "quorumgate")]
    ingress_class: String,
    /// Report the Gateways, Services and Secrets that are not among the manifests, instead of assuming that
    /// they exist.
    #[arg(long)]
    complete: bool,
    /// Exit with code 1 also if there is a warning.
    #[arg(long)]
    deny_warnings: bool,
    #[command(flatten)]
    routing: RoutingOptions,
}

pub fn check(options: &Options) -> Result<ExitCode, ControllerError> {
    let (_, report) = evaluate(options)?;
    output(&report.render())?;
    Ok(report.exit_code(options))
}

/// The configuration has only the names of certificates, never their keys.
pub fn translate(options: &Options) -> Result<ExitCode, ControllerError> {
    let (configuration, report) = evaluate(options)?;
    output(&config::export::to_yaml(&configuration))?;
    notice(&report.render());
    Ok(report.exit_code(options))
}

fn evaluate(options: &Options) -> Result<(GatewayConfiguration, Report), ControllerError> {
    let base = match &options.config {
        Some(path) => base::read(path)?.ok_or(ControllerError::EmptyConfiguration)?,
        None => base::Base::default(),
    };

    let mut report = Report::default();
    let mut objects = read_objects(options, &mut report)?;
    if !report.files.keys().any(|key| key.kind == Kind::RoutePolicy || SERVED_KINDS.contains(&key.kind)) {
        return Err(ControllerError::NothingToCheck);
    }

    add_classes(&mut objects, options);
    add_missing_gateways(&mut objects, options, &mut report);
    if options.config.is_none()
        && let Some(policy) = objects.of_kind(Kind::RoutePolicy).next()
    {
        report.add(&policy.key, Level::Note, "Without --config, there are no issuers, quotas or teams.");
    }

    let translation = translate_with_services(base.document, objects, options);
    report.add_translation(&translation);
    Ok((translation.configuration, report))
}

/// Reads all manifests. Reports invalid names, and objects with conflicting definitions.
fn read_objects(options: &Options, report: &mut Report) -> Result<Objects, ControllerError> {
    let mut objects = Objects::default();
    for file in files_of(&options.paths)? {
        let (name, found) = read(&file, &options.namespace)?;
        for object in found {
            let key = object.key.clone();
            if !is_valid_name(&key.name) || (key.kind.is_namespaced() && !is_valid_name(&key.namespace)) {
                let message = "A name must be at most 253 of a-z, 0-9, '-' and '.', and begin and end with a \
                               letter or a digit.";
                report.add(&key, Level::Error, message);
            }

            let earlier = report.files.insert(key.clone(), name.clone());
            if objects.insert(object)
                && let Some(earlier) = earlier
            {
                report.add(&key, Level::Warning, format!("It replaces a different definition in {earlier}."));
            }
        }
    }
    Ok(objects)
}

/// Adds the Gateways that routes name but no manifest defines, so that those routes are checked too.
fn add_missing_gateways(objects: &mut Objects, options: &Options, report: &mut Report) {
    for gateway in kubernetes::assumed_gateways(objects, &options.gateway_class) {
        if options.complete {
            report.add(&gateway.key, Level::Error, "A route names it, but it is not among the manifests.");
        } else {
            report.add(
                &gateway.key,
                Level::Note,
                "It is not among the manifests, and is assumed to accept all routes.",
            );
        }
        objects.insert(gateway);
    }
}

/// Translates again once the Gateways' Services exist, as in a cluster. Only then does each served object
/// have a status.
fn translate_with_services(
    base: GatewayConfiguration,
    mut objects: Objects,
    options: &Options,
) -> Translation {
    let settings = Settings {
        assumes_references: !options.complete,
        ingress_classes: ["quorumgate".to_owned(), options.ingress_class.clone()].into(),
        ..options.routing.settings()
    };
    let mut translator = Translator::new(base, settings);
    let mut observed = Observed { now: system::now(), ..Observed::default() };
    let first = translator.translate(&objects, &observed);

    observed.listeners =
        first.configuration.listeners.iter().map(|it| (it.name.to_string(), it.port)).collect();
    for mut service in first.services {
        let address = service.manifest["spec"]["loadBalancerIP"].as_str().unwrap_or("192.0.2.1").to_owned();
        service.manifest["status"] = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
        objects.insert(Object::new(Kind::Service, service.manifest));
    }
    translator.translate(&objects, &observed)
}

fn files_of(paths: &[PathBuf]) -> Result<Vec<PathBuf>, ControllerError> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            let (listed, warnings) = list_files(path)?;
            notice(&warnings);
            // It may have no `kind`.
            files.extend(
                listed.into_iter().filter(|file| file.file_stem().is_none_or(|stem| stem != "kustomization")),
            );
        } else {
            files.push(path.clone());
        }
    }
    Ok(files)
}

/// Returns the file's name for messages, and its objects.
fn read(path: &Path, namespace: &str) -> Result<(String, Vec<Object>), ControllerError> {
    let (file, text) = if path == Path::new("-") {
        ("standard input".to_owned(), bounded_read::stdin())
    } else {
        (path.display().to_string(), bounded_read::string(path))
    };
    let text = text.map_err(ControllerError::io(format!("read {file}")))?;
    match kubernetes::read_manifests(&text, namespace) {
        Ok(objects) => Ok((file, objects)),
        Err(source) => Err(ControllerError::Manifest { file, source }),
    }
}

/// Replaces the classes of another controller, so that its objects can be tried before a migration.
fn add_classes(objects: &mut Objects, options: &Options) {
    for name in ["quorumgate", &options.gateway_class] {
        let class = json!({"metadata": {"name": name}, "spec": {"controllerName": CONTROLLER_NAME}});
        if name != "quorumgate" || objects.get(Kind::GatewayClass, "", name).is_none() {
            objects.insert(Object::new(Kind::GatewayClass, class));
        }
    }
    for name in ["quorumgate", &options.ingress_class] {
        let metadata =
            json!({"name": name, "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}});
        objects.insert(Object::new(
            Kind::IngressClass,
            json!({"metadata": metadata, "spec": {"controller": CONTROLLER_NAME}}),
        ));
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Error,
    Warning,
    Note,
}

#[derive(Default)]
struct Report {
    /// Where each object is defined.
    files: BTreeMap<ObjectKey, String>,
    findings: BTreeSet<(ObjectKey, Level, String)>,
}

impl Report {
    fn add(&mut self, key: &ObjectKey, level: Level, message: impl Into<String>) {
        self.findings.insert((key.clone(), level, message.into()));
    }

    fn add_translation(&mut self, translation: &Translation) {
        let mut checked = BTreeSet::from_iter(translation.statuses.iter().map(|update| &update.object.key));
        for event in translation.events.iter().chain(&translation.endpoint_sets.events) {
            let level = if event.is_error { Level::Error } else { Level::Warning };
            self.add(&event.object, level, format!("{}: {}", event.reason, event.message));
            checked.insert(&event.object);
        }

        for key in self.files.keys().filter(|key| SERVED_KINDS.contains(&key.kind) && !checked.contains(key))
        {
            let why = match key.kind {
                Kind::Ingress => "it has another class. Name that with --ingress-class.",
                Kind::Gateway => "it has another class. Name that with --gateway-class.",
                _ => "its `parentRefs` name no Gateway of quorumgate.",
            };
            self.findings.insert((key.clone(), Level::Warning, format!("It was not checked, because {why}")));
        }
    }

    fn count(&self, level: Level) -> usize {
        self.findings.iter().filter(|finding| finding.1 == level).count()
    }

    fn exit_code(&self, options: &Options) -> ExitCode {
        let fails = self.count(Level::Error) > 0 || (options.deny_warnings && self.count(Level::Warning) > 0);
        if fails { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }

    fn render(&self) -> String {
        let mut text = String::new();
        for (key, level, message) in &self.findings {
            let file = self.files.get(key).map_or_default(|file| format!("{file}: "));
            let level = match level {
                Level::Error => "error",
                Level::Warning => "warning",
                Level::Note => "note",
            };
            text += &format!("{}\n", printable::line(&format!("{file}{level}: {key}: {message}")));
        }

        let counts = [
            (self.files.len(), "object"),
            (self.count(Level::Error), "error"),
            (self.count(Level::Warning), "warning"),
        ];
        text + &counts
            .map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
            .join(", ")
            + "\n"
    }
}
