//! Validates a route's action against the rest of the route.

use super::names::{Names, texts};
use crate::action::{Action, NewPath, Partition, PartitionBy, Split, SplitBy};
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::path::Path;
use crate::route::{Access, Route};
use crate::section::{Choice, Partial};
use crate::upstream::Protocol;
use crate::yaml::quote;

pub(super) fn check(
    names: &Names<'_>,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    check_action(names, route, path, findings);

    let flags = path.key("flags");
    for (index, flag) in route.flags.iter().flatten().enumerate() {
        if !names.flags.contains(flag.as_str()) {
            findings.unknown(&flags.index(index), flag.as_str(), "a flag", texts(&names.flags));
        }
    }

    check_mirror(names, route, &path.key("mirror"), findings);
    check_rewrite(route, &path.key("rewrite"), findings);
    check_restore_prefix(route, &path.key("restore_prefix"), findings);
}

fn check_restore_prefix(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let mut rewrite = route.rewrite.iter().flatten();
    let replaces_prefix = route.strip_prefix == Some(true)
        || rewrite.any(|rewrite| matches!(rewrite.path, Some(NewPath::Prefix(_))));
    if route.restore_prefix == Some(true) && !replaces_prefix {
        findings.key_error(path, "`restore_prefix`", "it only with `strip_prefix: true` or `rewrite.prefix`");
    }
}

fn check_action(
    names: &Names<'_>,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let is_public = route.access == Some(Access::Public);

    match &route.action {
        Some(Action::Upstream(upstream)) => {
            check_upstream(names, upstream.as_str(), &path.key("upstream"), findings);
        }
        Some(Action::Split(split)) => check_split(names, split, is_public, &path.key("split"), findings),
        Some(Action::Partition(partition)) => {
            check_partition(names, partition, is_public, &path.key("partition"), findings);
        }
        Some(action @ (Action::Redirect(_) | Action::Respond(_) | Action::Usage(_))) => {
            check_upstream_only_keys(route, action, path, findings);
            if is_public && matches!(action, Action::Usage(_)) {
                findings
                    .key_error(&path.key("usage"), "`usage` on a public route", "an authenticated route")
                    .help = Some("a public route has no tenant or client".into());
            }
            if let Action::Redirect(redirect) = action {
                check_new_path(route, redirect.path.as_ref(), &path.key("redirect"), findings);
            }
        }
        None => {}
    }
}

fn check_split(
    names: &Names<'_>,
    split: &Split,
    is_public: bool,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let branches = path.key("branches");
    for (index, branch) in split.branches.iter().enumerate() {
        let branch_path = branches.index(index);
        let Some(upstream) = branch.upstream() else { continue };
        check_upstream(names, upstream.as_str(), &branch_path.key("upstream"), findings);
    }

    let by = match split.by {
        SplitBy::Tenant => "tenant",
        SplitBy::Client => "client",
        SplitBy::Address | SplitBy::Request => return,
    };
    if is_public {
        let found = format!("`{by}` on a public route");
        findings.error(&path.key("by"), found, "`address` or `request`").help =
            Some("a public route has no tenant or client".into());
    }
}

fn check_mirror(
    names: &Names<'_>,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let Some(Some(mirror)) = &route.mirror else { return };

    let path = path.key("upstream");
    let name = mirror.upstream.as_str();
    check_upstream(names, name, &path, findings);

    let is_own = route.action.iter().flat_map(Action::upstreams).any(|own| *own == mirror.upstream);
    if is_own && names.upstreams.contains(name) && !names.is_ordered(route) {
        let found = format!("{}, which already serves the route", quote(name));
        findings.error(&path, found, "another upstream");
    }
}

fn check_rewrite(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(Some(rewrite)) = &route.rewrite else { return };

    check_new_path(route, rewrite.path.as_ref(), path, findings);
    if route.strip_prefix == Some(true)
        && let Some(new) = &rewrite.path
    {
        let found = format!("`{}` together with `strip_prefix: true`", new.key());
        findings.key_error(&path.key(new.key()), found, "only one of them");
    }
}

pub(super) fn check_upstream(
    names: &Names<'_>,
    name: &str,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if !names.upstreams.contains(name) {
        findings.unknown(path, name, "an upstream", texts(&names.upstreams));
    } else if names.tcp_upstreams.contains(name) {
        findings
            .error(path, format!("{}, which has `protocol: tcp`", quote(name)), "an HTTP upstream")
            .help = Some("only `tcp_routes` can use this upstream".into());
    }
}

/// A translated call is gRPC, which needs HTTP/2. So does its mirrored copy.
pub(super) fn check_grpc_web(
    configuration: &PartialConfiguration,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if route.grpc_web != Some(true) {
        return;
    }

    let mirror = route.mirror.iter().flatten().map(|mirror| &mirror.upstream);
    for name in route.action.iter().flat_map(Action::upstreams).chain(mirror) {
        if let Some(upstream) = configuration.upstreams.iter().find(|it| it.name.as_ref() == Some(name))
            && upstream.protocol != Some(Protocol::Http2)
        {
            let found = format!("`grpc_web` with the HTTP/1.1 upstream {}", quote(name.as_str()));
            findings.key_error(&path.key("grpc_web"), found, "upstreams with HTTP/2").help =
                Some(format!("add `protocol: http2` to the upstream {name}"));
        }
    }
}

fn check_partition(
    names: &Names<'_>,
    partition: &Partition,
    is_public: bool,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let upstreams = path.key("upstreams");
    for (part, upstream) in &partition.upstreams {
        check_upstream(names, upstream.as_str(), &upstreams.key(part), findings);
    }
    if let Some(upstream) = &partition.otherwise {
        check_upstream(names, upstream.as_str(), &path.key("default"), findings);
    }

    let by = match partition.by {
        PartitionBy::Tenant => "tenant",
        PartitionBy::Claim(_) => "claim",
        PartitionBy::Header(_) => return,
    };
    if is_public {
        let found = format!("`{by}` on a public route");
        findings.error(&path.key("by"), found, "a header, or an authenticated route").help =
            Some("a public route has no tenant or claims".into());
    }
}

/// Reports upstream-only keys on a route where the gateway responds itself.
fn check_upstream_only_keys(
    route: &Partial<Route>,
    action: &Action,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let headers = path.key("headers");
    let edits_request = route.headers.as_ref().is_some_and(|headers| !headers.request.is_empty());
    let upstream_only_keys = [
        (path.key("timeout"), "timeout", matches!(route.timeout, Some(Some(_)))),
        (path.key("total_timeout"), "total_timeout", matches!(route.total_timeout, Some(Some(_)))),
        (path.key("request_buffering"), "request_buffering", route.request_buffering == Some(true)),
        (path.key("grpc_web"), "grpc_web", route.grpc_web == Some(true)),
        (path.key("strip_prefix"), "strip_prefix", route.strip_prefix == Some(true)),
        (path.key("rewrite"), "rewrite", matches!(route.rewrite, Some(Some(_)))),
        (path.key("rewrite_cookies"), "rewrite_cookies", matches!(route.rewrite_cookies, Some(Some(_)))),
        (path.key("upgrades"), "upgrades", route.upgrades.iter().flatten().next().is_some()),
        (path.key("mirror"), "mirror", matches!(route.mirror, Some(Some(_)))),
        (path.key("meter"), "meter", matches!(route.meter, Some(Some(_)))),
        (path.key("flags"), "flags", route.flags.iter().flatten().next().is_some()),
        (headers.key("request"), "request", edits_request),
    ];

    for (path, key, _) in upstream_only_keys.into_iter().filter(|(.., is_set)| *is_set) {
        let found = format!("`{key}` together with `{}`", action.key());
        findings.key_error(&path, found, "a route with `upstream`, `split` or `partition`");
    }
}

/// A new prefix needs a matched prefix to replace.
fn check_new_path(
    route: &Partial<Route>,
    new: Option<&NewPath>,
    section: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if let (Some(NewPath::Prefix(_)), Some(matches)) = (new, &route.matches)
        && !matches!(matches.path, Path::Prefix(_))
    {
        let found = format!("a new prefix for the path {}", matches.path);
        findings.error(&section.key("prefix"), found, "a match whose path is a prefix").help =
            Some("there is no prefix to replace".into());
    }
}
