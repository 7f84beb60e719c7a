//! Every example is valid, has no warnings if it is complete, and means what its comments say.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quorumgate_config::diagnostic::{Parsed, render};
use quorumgate_config::gateway::GatewayConfiguration;
use quorumgate_config::reference::KeyReference;
use quorumgate_config::{export, gateway, node, reference, schema};
use serde_json::Value;

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")
}

fn read(name: &str) -> String {
    fs::read_to_string(examples().join(name)).unwrap()
}

/// The value. Panics with the rendered diagnostics if there are any.
fn clean<T>(name: &str, text: &str, parsed: Parsed<T>) -> T {
    match parsed {
        Ok(checked) if checked.warnings.is_empty() => checked.value,
        Ok(checked) => panic!("{}", render(name, text, &checked.warnings)),
        Err(diagnostics) => panic!("{}", render(name, text, &diagnostics)),
    }
}

#[test]
fn node_files_are_complete() {
    let dir = Path::new("/etc/quorumgate");
    let of = |folder: &'static str, count: usize| {
        (1..=count).map(move |number| (format!("{folder}/node-{number}.yaml"), count - 1))
    };
    for (name, peers) in of("three", 3).chain(of("five", 5)).chain([("single.yaml".to_owned(), 0)]) {
        let name = name.as_str();
        let text = read(name);
        let file = clean(name, &text, node::parse(&text, dir));
        assert!(file.data.starts_with("/etc/quorumgate/data"), "{:?}", file.data);
        assert!(file.admin.ip().is_loopback());
        assert_eq!(file.cluster.tls.is_none(), name == "single.yaml");
        assert_eq!(file.cluster.peers.len(), peers);
    }
}

#[test]
fn a_gateway_configuration_survives_its_canonical_json() {
    // given the example
    let text = read("three/gateway.yaml");
    let configuration = clean("gateway.yaml", &text, gateway::parse(&text));
    assert_eq!(configuration.routes.len(), 4);
    // when it is written and read again
    let json = configuration.to_canonical_json();
    let again = GatewayConfiguration::from_canonical_json(&json).unwrap();
    // then nothing changed, and equal configurations give equal bytes
    assert_eq!(again, configuration);
    assert_eq!(again.to_canonical_json(), json);
}

#[test]
fn the_example_of_routing_survives_its_canonical_json() {
    let text = read("routing.yaml");
    let configuration = clean("routing.yaml", &text, gateway::parse(&text));
    let json = configuration.to_canonical_json();
    assert_eq!(GatewayConfiguration::from_canonical_json(&json).as_ref(), Ok(&configuration));
    for part in [
        r#""claims":{"plan":["gold","platinum"]}}"#,
        r#""partition":{"by":{"claim":"region"},"upstreams":{"eu":"eu","uk":"eu","us":"us"}},"access""#,
        r#""mirror":{"upstream":"shadow","share":1000000,"body_bytes_max":1024,"timeout":{"secs":2,"nanos":0}}}"#,
        r#""lifecycle":{"version":"v1","deprecated":1767225600,"sunset":4102401600,"info":"https://docs.example/orders","#,
        r#""flags":[{"name":"dark-mode","share":1000000},{"name":"new-checkout","tenants":["acme"],"share":200000,"header":"x-beta"},"#,
        r#""flags":["new-checkout","dark-mode","old-search"]}"#,
        r#""partition":{"by":{"header":"x-region"},"upstreams":{"eu":"eu"},"otherwise":"us"},"access""#,
    ] {
        assert!(json.contains(part), "{part} is not in {json}");
    }
}

/// A YAML block of the manual, with its file and line.
struct Example {
    place: String,
    text: String,
}

fn markdown_files(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            markdown_files(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
}

/// The `yaml` blocks of the README and of all pages under `docs/`. YAML for other programs is fenced as `yml`
/// instead.
fn blocks() -> Vec<Example> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut pages = vec![repository.join("README.md")];
    markdown_files(&repository.join("docs"), &mut pages);
    pages.sort();

    let mut blocks = Vec::new();
    for path in pages {
        let page = path.strip_prefix(repository).unwrap();
        let may_have_plans = page.starts_with("docs/simulator") || page == Path::new("README.md");
        let text = fs::read_to_string(&path).unwrap();
        let mut lines = text.lines().enumerate();
        while let Some((number, begin)) = lines.next() {
            if begin.trim() != "```yaml" {
                continue;
            }

            let indent = begin.len() - begin.trim_start().len();
            let block = lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```");
            let text: String = block.map(|line| line.get(indent..).unwrap_or("").to_owned() + "\n").collect();
            let is_plan = may_have_plans && is_about(&text) == About::Other;
            if !is_plan && !text.contains(", …,") {
                blocks.push(Example { place: format!("{}:{}", page.display(), number + 1), text });
            }
        }
    }
    blocks
}

/// What the first key of an example belongs to.
#[derive(PartialEq)]
enum About {
    Gateway,
    Node,
    Route,
    Other,
}

fn is_about(text: &str) -> About {
    let is_key = |keys: Vec<KeyReference>, path: &str| keys.iter().any(|known| known.path == path);
    let line = text.lines().find(|line| !line.starts_with('#')).unwrap_or_default();
    let key = line.split(':').next().unwrap_or_default();
    match key {
        key if is_key(reference::gateway(), key) => About::Gateway,
        key if is_key(reference::node(), key) => About::Node,
        key if is_key(reference::gateway(), &format!("routes[].{key}")) => About::Route,
        _ => About::Other,
    }
}

fn fixture(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/examples").join(name)).unwrap()
}

/// Defaults for what examples omit: sections of a gateway configuration and of a node file, and keys of a
/// route.
const GATEWAY_REST: [(&str, &str); 4] = [
    (
        "upstreams",
        "{shop: &u {endpoints: \"http://a\"}, blue: *u, green: *u, gold: *u, shadow: *u, chat: *u, \
         gitlab: *u, shop-eu: *u, shop-us: *u}",
    ),
    ("issuers", "{main: {issuer: i, audiences: [a], keys: [{kid: k, algorithm: HS256, secret: {file: s}}]}}"),
    ("quotas", "{}"),
    ("routes", "[{name: rest, match: {path: /rest}, access: public, respond: {status: 200}}]"),
];
const NODE_REST: [(&str, &str); 4] = [
    ("name", "node-1"),
    ("data", "data"),
    ("cluster", "{listen: \"127.0.0.1:7101\", plaintext: true}"),
    ("http", "{listen: \"127.0.0.1:8101\"}"),
];
const ROUTE_REST: [(&str, &str); 4] =
    [("name", "rest"), ("match", "{path: /rest}"), ("access", "public"), ("upstream", "shop")];
const ACTIONS: [&str; 6] = ["upstream", "redirect", "respond", "split", "partition", "usage"];

/// `text`, plus the entries of `rest` whose keys it lacks.
fn completed(text: &str, has: impl Fn(&str) -> bool, rest: &[(&str, &str)]) -> String {
    let missing = rest.iter().filter(|(key, _)| !has(key));
    let missing: String = missing.map(|(key, value)| format!("{key}: {value}\n")).collect();
    format!("{text}{missing}")
}

/// A complete file around an example, and whether it is a node file.
fn complete(example: &Example) -> (String, bool) {
    let value: Value =
        serde_saphyr::from_str(&example.text).unwrap_or_else(|e| panic!("{}: {e}", example.place));
    let has = |key: &str| value.get(key).is_some();
    match is_about(&example.text) {
        About::Node => (completed(&example.text, has, &NODE_REST), true),
        About::Gateway => (completed(&example.text, has, &GATEWAY_REST), false),
        About::Route => {
            let has = |key: &str| has(key) || (key == "upstream" && ACTIONS.into_iter().any(has));
            let route = completed(&example.text, has, &ROUTE_REST);
            let route: String = route.lines().map(|line| format!("    {line}\n")).collect();
            let text = format!("routes:\n  -\n{route}");
            (completed(&text, |key| key == "routes", &GATEWAY_REST), false)
        }
        About::Other => {
            panic!("{}: the first key belongs to no file or route; fence other YAML as `yml`", example.place)
        }
    }
}

#[test]
fn every_example_of_the_manual_is_valid() {
    let schemas = [schema::gateway(), schema::node()].map(|it| jsonschema::validator_for(&it).unwrap());
    for example in blocks() {
        let (text, is_node) = complete(&example);
        let read = if is_node {
            node::parse(&text, Path::new("/etc/quorumgate")).map(drop)
        } else {
            gateway::parse(&text).map(drop)
        };
        if let Err(diagnostics) = read {
            panic!("{}", render(&example.place, &text, &diagnostics));
        }
        let value = serde_saphyr::from_str(&text).unwrap();
        let errors = schemas[usize::from(is_node)].iter_errors(&value);
        let errors: Vec<String> = errors.map(|it| format!("{}: {it}", it.instance_path())).collect();
        assert!(errors.is_empty(), "{}: {errors:?} in {text}", example.place);
    }
}

#[test]
fn every_gateway_example_of_the_manual_survives_export() {
    let examples = blocks().iter().map(complete).filter(|(_, is_node)| !is_node).collect::<Vec<_>>();
    assert!(!examples.is_empty());
    for (text, _) in examples {
        let configuration = gateway::parse(&text).expect(&text).value;
        let yaml = export::to_yaml(&configuration);
        assert!(
            gateway::parse(&yaml).expect(&yaml).value == configuration,
            "{text}\nwas exported as\n{yaml}"
        );
    }
}

#[test]
fn the_fuzz_seeds_are_valid() {
    gateway::parse(&fixture("later_keys.yaml")).expect("valid");
    node::parse(&fixture("node.yaml"), Path::new("/etc")).expect("valid");
}

/// Collects the paths of all keys in `value`, without list indexes.
fn paths(before: &[String], value: &Value, found: &mut BTreeSet<Vec<String>>) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let path = [before, std::slice::from_ref(key)].concat();
                paths(&path, value, found);
                found.insert(path);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| paths(before, item, found)),
        _ => {}
    }
}

#[test]
fn every_key_has_an_example() {
    let mut found = BTreeSet::new();
    for example in blocks() {
        paths(&[], &serde_saphyr::from_str(&complete(&example).0).unwrap(), &mut found);
    }
    // User-chosen names appear between keys. The keys of a shared value type start with the type's name.
    let is_shown = |key: &KeyReference| {
        let steps = key.path.split('.').map(|step| step.trim_end_matches("[]"));
        let steps: Vec<&str> = steps
            .filter(|step| !["NAME", "limit", "condition", "header-value", "rule"].contains(step))
            .collect();
        found.iter().any(|path| {
            let mut rest = path.iter();
            path.last().map(String::as_str) == steps.last().copied()
                && steps.iter().all(|step| rest.any(|it| it == step))
        })
    };
    let keys = reference::gateway().into_iter().chain(reference::node());
    let (shown, mut missing): (Vec<_>, Vec<_>) = keys.partition(is_shown);
    // One example is enough for a section that occurs in several places, and a default such as `30s` is an
    // example itself.
    missing.retain(|key| !key.default.starts_with('`') && shown.iter().all(|other| other.about != key.about));
    let missing: Vec<String> = missing.into_iter().map(|key| key.path).collect();
    assert!(missing.is_empty(), "no example of {missing:#?}");
}

#[test]
fn the_example_of_matches_means_what_it_says() {
    // given the example that uses most keys of a match
    let text = fixture("routes.yaml");
    let checked = gateway::parse(&text).expect("valid");
    assert_eq!(checked.warnings, []);
    let configuration = checked.value;
    assert_eq!(configuration.routes.len(), 5);

    let json = configuration.to_canonical_json();
    assert_eq!(GatewayConfiguration::from_canonical_json(&json).as_ref(), Ok(&configuration));

    let matches: Vec<&str> = json.split(r#""matches":"#).skip(1).collect();
    for (route, begins) in [
        (0, r#"{"path":"/","methods":[],"hosts":["shop.example","*.shop.example"]},"upstream":"#),
        (1, r#"{"path":{"template":"/users/{user}/orders/{order}"},"methods":["GET"],"hosts":[]},"#),
        (
            2,
            r#"{"path":"/","methods":[],"hosts":[],"headers":{"x-stage":"beta"},"query":{"debug":{"present":false}}},"priority":10,"#,
        ),
        (
            3,
            r#"{"path":{"regex":"/v[0-9]+/.*"},"methods":[],"hosts":[],"cookies":{"stage":{"regex":"beta|next"}}},"#,
        ),
        (4, r#"{"path":{"exact":"/health"},"methods":[],"hosts":[],"sources":["10.0.0.0/8"]},"#),
    ] {
        assert!(matches[route].starts_with(begins), "{}", matches[route]);
    }
}

#[test]
fn the_example_of_actions_means_what_it_says() {
    // given the example that uses every action
    let text = fixture("actions.yaml");
    let configuration = clean("actions.yaml", &text, gateway::parse(&text));
    let json = configuration.to_canonical_json();
    assert_eq!(GatewayConfiguration::from_canonical_json(&json).as_ref(), Ok(&configuration));

    for part in [
        r#""split":{"by":"tenant","branches":[{"upstream":"blue","weight":95},{"upstream":"green","weight":5}],"override":{"header":"x-branch"}},"access":"#,
        r#""rewrite":{"path":{"prefix":"/v2/shop"},"host":"shop.internal"},"headers":{"request":{"remove":["authorization"],"set":{"x-edge":"eu-1"}},"response":{"remove":["server"],"add":{"vary":"x-branch"}}}}"#,
        r#""redirect":{"status":308,"scheme":"https","host":"www.shop.example","path":{"prefix":"/shop"}},"access":"#,
        r#""respond":{"status":200,"body":"User-agent: *","content_type":"text/plain"},"access":"#,
        r#""rewrite":{"path":{"template":"/people/{user}"}}}"#,
    ] {
        assert!(json.contains(part), "{part} is not in {json}");
    }

    // and a node rejects an invalid path, a dangling reference or a missing action
    for (good, forged) in [
        (r#"{"prefix":"/shop"}"#, r#"{"prefix":"//evil"}"#),
        (r#"{"template":"/people/{user}"}"#, r#"{"template":"/people/{other}"}"#),
        (r#""by":"tenant""#, r#""by":"unknown""#),
        (r#""upstream":"green","weight":5"#, r#""upstream":"gone","weight":5"#),
        (r#""respond":{"#, r#""reply":{"#),
    ] {
        let forged = json.replacen(good, forged, 1);
        assert_ne!(forged, json);
        assert!(GatewayConfiguration::from_canonical_json(&forged).is_err(), "{forged}");
    }
}

#[test]
fn regular_expressions_are_bounded_in_number() {
    let route = |number: usize| {
        format!(
            "  - {{name: r{number}, match: {{path: {{regex: \"/r{number}/.*\"}}}}, upstream: u, \
             access: public}}\n"
        )
    };
    let configuration = |count: usize| {
        let routes: String = (0..count).map(route).collect();
        format!("upstreams: {{u: {{endpoints: [\"http://10.0.0.1:80\"]}}}}\nroutes:\n{routes}")
    };
    assert!(gateway::parse(&configuration(1_000)).is_ok());
    let diagnostics = gateway::parse(&configuration(1_001)).expect_err("one too many");
    assert!(diagnostics.iter().any(|it| it.found == "1001 regular expressions"), "{diagnostics:?}");
}

#[test]
fn unused_keys_are_not_stored() {
    // given the example, and a prefix in the long form
    let text = read("three/gateway.yaml");
    let json = clean("gateway.yaml", &text, gateway::parse(&text)).to_canonical_json();

    // when, then later keys are omitted, and both forms are stored alike
    let begins = r#""routes":[{"name":"orders","matches":{"path":"/orders","methods":[],"hosts":[]},"upstream":"echo","access":"#;
    assert!(json.contains(begins), "{json}");
    for key in [
        "rewrite",
        "headers",
        "redirect",
        "respond",
        "split",
        "upgrades",
        "tunnel_idle_timeout",
        "protocol",
        "streams_max",
        "tls",
    ] {
        assert!(!json.contains(&format!("\"{key}\":")), "{json}");
    }

    let long = text.replace("{path: /orders}", "{path: {prefix: /orders}}");
    assert_ne!(long, text);
    assert_eq!(clean("gateway.yaml", &long, gateway::parse(&long)).to_canonical_json(), json);
}

#[test]
fn replicated_paths_and_patterns_are_validated() {
    // given canonical JSON
    let text = read("three/gateway.yaml");
    let json = clean("gateway.yaml", &text, gateway::parse(&text)).to_canonical_json();
    let orders = r#""path":"/orders","methods":[],"hosts":[]"#;

    // when a path or a condition is invalid, then it is rejected
    for forged in [
        r#""path":{"template":"/{a}/{a}"},"methods":[],"hosts":[]"#,
        r#""path":{"exact":"/a//"},"methods":[],"hosts":[]"#,
        r#""path":"/orders","methods":[],"hosts":[],"sources":["10.0.0.0/33"]"#,
    ] {
        let forged = json.replacen(orders, forged, 1);
        assert_ne!(forged, json);
        assert!(GatewayConfiguration::from_canonical_json(&forged).is_err(), "{forged}");
    }

    // and a regular expression is read as a plain string by every version, and validated separately
    for forged in [
        r#""path":{"regex":"/("},"methods":[],"hosts":[]"#,
        r#""path":"/orders","methods":[],"hosts":[],"headers":{"x":{"regex":"("}}"#,
    ] {
        let forged = json.replacen(orders, forged, 1);
        let read = GatewayConfiguration::from_canonical_json(&forged).expect("it is read");
        assert_eq!(read.to_canonical_json(), forged);
        let bad = read.validate_patterns().expect_err("it is no regular expression");
        assert!(bad.to_string().contains("route orders: found"), "{bad}");
    }
}

#[test]
fn json_is_accepted_like_yaml() {
    // given the example as JSON, in one line and in many
    let text = read("three/gateway.yaml");
    let value: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
    let expected = clean("gateway.yaml", &text, gateway::parse(&text));
    for json in [value.to_string(), serde_json::to_string_pretty(&value).unwrap()] {
        // when, then it reads the same
        assert_eq!(clean("gateway.json", &json, gateway::parse(&json)), expected);
    }
}

#[test]
fn a_replicated_configuration_is_checked_again() {
    // given canonical JSON in which a route's upstream was renamed
    let text = read("three/gateway.yaml");
    let json = clean("gateway.yaml", &text, gateway::parse(&text)).to_canonical_json();
    let forged = json.replace(r#""upstream":"echo""#, r#""upstream":"exho""#);
    // when it is read
    let diagnostics = GatewayConfiguration::from_canonical_json(&forged).unwrap_err();
    // then every dangling reference is found
    assert_eq!(diagnostics.len(), 4);
    assert_eq!(diagnostics[0].path, "routes[0].upstream");
    assert_eq!(diagnostics[0].help.as_deref(), Some("did you mean `echo`?"));
    assert!(GatewayConfiguration::from_canonical_json("{}").is_err());
}

#[test]
fn the_largest_configuration_is_read() {
    // given as many routes as a configuration may have, and many tenants
    let mut text =
        "upstreams: {echo: {endpoints: \"http://127.0.0.1:9000\"}}\nplans: {gold: {}}\n".to_owned();
    text.push_str("routes:\n");
    for n in 0..GatewayConfiguration::ROUTES_MAX {
        text.push_str(&format!("- {{name: r{n}, match: {{path: /r{n}}}, upstream: echo, access: public}}\n"));
    }
    text.push_str("tenants:\n");
    let tenants = |range: std::ops::Range<usize>| -> String {
        range.map(|n| format!("  t{n}: {{plan: gold}}\n")).collect()
    };
    text.push_str(&tenants(0..5_000));
    // when it is parsed, then nothing is lost; and one tenant beyond the limit is an error
    let configuration = clean("large.yaml", &text, gateway::parse(&text));
    assert_eq!((configuration.routes.len(), configuration.tenants.len()), (10_000, 5_000));
    let diagnostics = gateway::parse(&(text + &tenants(5_000..100_001))).unwrap_err();
    assert_eq!(diagnostics[0].to_string(), "error: tenants: found 100001 entries, expected at most 100000");
}
