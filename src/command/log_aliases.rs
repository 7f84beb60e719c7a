//! Keeps the module paths of earlier releases working in `log.filter`.
//!
//! `quorumgate::upstream=debug` selected the lines that `quorumgate_proxy::upstream` logs now. So the filter
//! gets one more directive for each moved module, with the level that the filter gives to the module's old
//! path.

use tracing::level_filters::LevelFilter;

/// The path of a module in one release, and its path in the next. Modules that do not log may be missing.
type Moves = &'static [(&'static str, &'static str)];

const AFTER_4331B38: Moves = &[
    ("quorumgate::admin", "quorumgate_control::admin"),
    ("quorumgate::api", "quorumgate_api"),
    ("quorumgate::auth", "quorumgate_auth"),
    ("quorumgate::bounded_read", "quorumgate_io::bounded_read"),
    ("quorumgate::client", "quorumgate_proxy::client"),
    ("quorumgate::client::proxy_protocol", "quorumgate_io::proxy_protocol"),
    ("quorumgate::client::tls", "quorumgate_auth::tls"),
    ("quorumgate::contract", "quorumgate_router::contract"),
    ("quorumgate::fair_semaphore", "quorumgate_io::fair_semaphore"),
    ("quorumgate::message", "quorumgate_router::message"),
    ("quorumgate::meter", "quorumgate_quota::meter"),
    ("quorumgate::metrics", "quorumgate_control::metrics"),
    ("quorumgate::monitor", "quorumgate_control::monitor"),
    ("quorumgate::monitor::notify::thresholds", "quorumgate_control::monitor::notify::usage_events"),
    ("quorumgate::monitor::quorum_margin", "quorumgate_api::quorum_margin"),
    ("quorumgate::node", "quorumgate_node"),
    ("quorumgate::outbound", "quorumgate_io::outbound"),
    ("quorumgate::pipeline", "quorumgate_proxy::pipeline"),
    ("quorumgate::provider", "quorumgate_control::provider"),
    ("quorumgate::quota", "quorumgate_quota"),
    ("quorumgate::refusal", "quorumgate_router::rejection"),
    ("quorumgate::response", "quorumgate_proxy::response"),
    ("quorumgate::restart_budget", "quorumgate_io::restart_budget"),
    ("quorumgate::revisions", "quorumgate_control::revisions"),
    ("quorumgate::router", "quorumgate_router"),
    ("quorumgate::router::contract", "quorumgate_router::contract_rule"),
    ("quorumgate::settlement", "quorumgate_router::settlement"),
    ("quorumgate::steps", "quorumgate_proxy::steps"),
    ("quorumgate::stream", "quorumgate_io::stream"),
    ("quorumgate::telemetry", "quorumgate_telemetry"),
    ("quorumgate::unusable", "quorumgate_io::unusable"),
    ("quorumgate::upstream", "quorumgate_proxy::upstream"),
    ("quorumgate::world", "quorumgate_io::os"),
    ("quorumgate_cluster::calendar", "quorumgate_state::calendar"),
    ("quorumgate_cluster::capacity", "quorumgate_world::capacity"),
    ("quorumgate_cluster::clock", "quorumgate_state::clock"),
    ("quorumgate_cluster::fatal", "quorumgate_world::fatal"),
    ("quorumgate_cluster::histogram", "quorumgate_world::histogram"),
    ("quorumgate_cluster::holder", "quorumgate_state::holder"),
    ("quorumgate_cluster::hooks", "quorumgate_world::hooks"),
    ("quorumgate_cluster::leader", "quorumgate_state::leader"),
    ("quorumgate_cluster::lease", "quorumgate_state::lease"),
    ("quorumgate_cluster::peer::codec", "quorumgate_state::codec"),
    ("quorumgate_cluster::perfect_bucket", "quorumgate_state::perfect_bucket"),
    ("quorumgate_cluster::secret", "quorumgate_state::secret"),
    ("quorumgate_cluster::state", "quorumgate_state"),
    ("quorumgate_cluster::view", "quorumgate_state::view"),
    ("quorumgate_cluster::warnings", "quorumgate_world::warnings"),
    ("quorumgate_cluster::world", "quorumgate_world"),
];

const AFTER_75FCA20E: Moves = &[
    ("quorumgate_control::admin", "quorumgate_admin"),
    ("quorumgate_quota::lease_client::key_share", "quorumgate_quota::lease_client::key_rate_share"),
    ("quorumgate_quota::lease_client::share_group", "quorumgate_quota::lease_client::rate_share_group"),
    ("quorumgate_quota::meter", "quorumgate_llm"),
    ("quorumgate_router::contract", "quorumgate_openapi::contract"),
    ("quorumgate_router::contract_rule", "quorumgate_router::policy::contract_rule"),
    ("quorumgate_router::message", "quorumgate_message"),
    ("quorumgate_router::rejection", "quorumgate_message::rejection"),
    ("quorumgate_router::settlement", "quorumgate_router::charging::settlement"),
    ("quorumgate_router::settlement::bill", "quorumgate_router::charging::settlement::billing"),
];

/// One directive of a filter. The longest `target` that a module's path starts with decides.
struct Directive<'f> {
    target: &'f str,
    /// What follows the target, such as `=debug`.
    rest: String,
}

impl<'f> Directive<'f> {
    fn parse(text: &'f str) -> Self {
        if text.parse::<LevelFilter>().is_ok() {
            return Self { target: "", rest: format!("={text}") };
        }
        let (target, rest) = text.split_at(text.find(['[', '=']).unwrap_or(text.len()));
        Self { target, rest: rest.to_owned() }
    }
}

/// Adds directives to `filter`, so that its old module paths select the lines that they used to.
pub fn with_current_paths(filter: &str) -> String {
    [AFTER_4331B38, AFTER_75FCA20E].iter().fold(filter.to_owned(), |filter, moves| translate(&filter, moves))
}

/// Translates a filter for one release into a filter for the next.
fn translate(filter: &str, moves: Moves) -> String {
    let directives: Vec<_> =
        filter.split(',').filter(|text| !text.is_empty()).map(Directive::parse).collect();
    let is_affected = |target: &str| {
        moves
            .iter()
            .any(|(old, new)| target.starts_with(old) || old.starts_with(target) && !new.starts_with(target))
    };
    if !directives.iter().any(|directive| is_affected(directive.target)) {
        return filter.to_owned();
    }

    let mut added = Vec::new();
    for (old, new) in moves {
        // A current path takes precedence over an old one.
        if !directives.iter().any(|it| new.starts_with(it.target) && !old.starts_with(it.target)) {
            let inherited =
                directives.iter().filter(|it| old.starts_with(it.target)).max_by_key(|it| it.target.len());
            added.push(format!("{new}{}", inherited.map_or("=off", |it| &it.rest)));
        }

        // Directives for the submodules of a moved module.
        for Directive { target, rest } in &directives {
            let innermost = moves.iter().map(|(old, _)| old).filter(|old| target.starts_with(*old)).max();
            if innermost == Some(old) && target != old {
                added.push(format!("{new}{}{rest}", &target[old.len()..]));
            }
        }
    }
    added.push(filter.to_owned());
    added.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn levels(filter: &str, module: &str) -> [bool; 3] {
        let targets: Targets = filter.parse().expect("a valid filter");
        [Level::ERROR, Level::INFO, Level::DEBUG].map(|level| targets.would_enable(module, &level))
    }

    /// The current path of a module of release 75fca20e.
    fn current(path: &'static str) -> &'static str {
        AFTER_75FCA20E.iter().find(|(old, _)| *old == path).map_or(path, |(_, new)| new)
    }

    #[test]
    fn a_filter_for_4331b38_selects_the_same_modules_as_before() {
        assert_same_selection(AFTER_4331B38, &["quorumgate::", "quorumgate::me", "quorumgate_cluster"]);
    }

    #[test]
    fn a_filter_for_75fca20e_selects_the_same_modules_as_before() {
        let parents =
            ["quorumgate_control", "quorumgate_quota", "quorumgate_quota::lease_client", "quorumgate_router"];
        assert_same_selection(AFTER_75FCA20E, &parents);
    }

    fn assert_same_selection(moves: Moves, prefixes: &[&str]) {
        let modules = moves.iter().flat_map(|(old, new)| {
            ["", "::pool"].map(|child| (format!("{old}{child}"), format!("{}{child}", current(new))))
        });
        let unmoved = ["quorumgate::command::run", "quorumgate::history", "quorumgate_cluster::raft", "h2"];
        let modules: Vec<_> = modules.chain(unmoved.map(|path| (path.to_owned(), path.to_owned()))).collect();

        let targets = modules.iter().map(|(old, _)| old.as_str());
        for target in targets.chain(["quorumgate"]).chain(prefixes.iter().copied()) {
            for filter in
                [target.to_owned(), format!("info,{target}=debug"), format!("{target}=off,quorumgate=debug")]
            {
                let translated: Targets = with_current_paths(&filter).parse().expect("a valid filter");
                let original: Targets = filter.parse().expect("a valid filter");

                for (old, new) in &modules {
                    for level in [Level::ERROR, Level::INFO, Level::DEBUG] {
                        let expected = original.would_enable(old, &level);
                        assert_eq!(
                            translated.would_enable(new, &level),
                            expected,
                            "{level} of {old} with {filter}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn current_and_old_paths_can_be_mixed() {
        let filter = with_current_paths("error,quorumgate_router=debug,quorumgate::upstream=info");
        assert_eq!(levels(&filter, "quorumgate_router::manager"), [true, true, true]);
        assert_eq!(levels(&filter, "quorumgate_proxy::upstream::pool"), [true, true, false]);
        assert_eq!(levels(&filter, "quorumgate_proxy::client"), [true, false, false]);
    }

    #[test]
    fn every_current_path_is_a_module() {
        for new in AFTER_4331B38.iter().chain(AFTER_75FCA20E).map(|(_, new)| current(new)) {
            let (package, module) = new.split_once("::").unwrap_or((new, "lib"));
            let module = module.replace("::", "/");
            let folder = package.trim_start_matches("quorumgate_");
            let file = |parent| format!("{}/{parent}/{folder}/{module}.rs", env!("CARGO_MANIFEST_DIR"));
            assert!(
                ["src", "cluster"].map(file).iter().any(|file| std::path::Path::new(file).exists()),
                "{new}"
            );
        }
    }
}
