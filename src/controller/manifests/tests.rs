use clap::Parser;

use super::*;
use crate::Command;

const ROUTE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: cart}
spec:
  parentRefs: [{name: web, namespace: edge, sectionName: https}]
  hostnames: [shop.example.com]
  rules: [{backendRefs: [{name: cart, port: 80}]}]
";

const INGRESS: &str = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "old", "annotations": {}},
  "spec": {"ingressClassName": "nginx", "tls": [{"hosts": ["a.example.com"], "secretName": "tls"}], "rules": [{"host": "a.example.com",
  "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "a", "port": {"name": "http"}}}}]}}]}}"#;

#[derive(Debug)]
struct Outcome {
    passes: bool,
    report: String,
    yaml: String,
}

/// Runs the command on a directory with one file for each text.
fn run(texts: &[&str], flags: &[&str]) -> Result<Outcome, ControllerError> {
    let folder = tempfile::tempdir().expect("a temporary directory");
    for (index, text) in texts.iter().enumerate() {
        std::fs::write(folder.path().join(format!("{index}.yaml")), text).expect("written");
    }
    let words = [&["", "check", folder.path().to_str().expect("UTF-8")], flags].concat();
    let Command::Check(options) = Command::parse_from(words) else { panic!("another command") };
    let (configuration, report) = evaluate(&options)?;
    let passes = report.exit_code(&options) == ExitCode::SUCCESS;
    Ok(Outcome { passes, report: report.render(), yaml: config::export::to_yaml(&configuration) })
}

#[track_caller]
fn assert_report(texts: &[&str], flags: &[&str], passes: bool, part: &str) -> Outcome {
    let outcome = run(texts, flags).expect("readable");
    assert!(outcome.passes == passes && outcome.report.contains(part), "{outcome:?}");
    outcome
}

#[test]
fn a_route_alone_becomes_a_valid_configuration_unless_the_manifests_must_be_complete() {
    let outcome = assert_report(&[ROUTE], &[], true, "1 object, 0 errors, 0 warnings");
    assert_eq!(config::gateway::parse(&outcome.yaml).expect("valid").value.upstreams.len(), 1);
    assert_report(&[ROUTE], &["--complete"], false, "error: Gateway edge/web");
    assert_report(&[ROUTE], &["--complete"], false, "BackendNotFound");
}

#[test]
fn an_error_names_its_file_and_object_and_leaves_the_others_translated() {
    let bad = ROUTE.replace("{name: cart}", "{name: bad}").replace("hostnames", "hostname");
    let outcome = assert_report(&[ROUTE, &bad], &["-n", "shop"], false, "1.yaml: error: HTTPRoute shop/bad");
    assert!(outcome.yaml.contains("shop.cart"), "{outcome:?}");
}

#[test]
fn an_ingress_of_another_class_is_reported_until_that_class_is_named() {
    assert_report(&[INGRESS], &["--deny-warnings"], false, "--ingress-class");
    assert_report(&[INGRESS], &["--ingress-class=nginx"], true, "0 errors, 0 warnings");
    let protected = INGRESS.replace("{}", r#"{"nginx.ingress.kubernetes.io/auth-url": "http://auth"}"#);
    assert_report(&[&protected], &["--ingress-class=nginx"], false, "auth-url");
}

#[test]
fn lists_documents_and_windows_files_give_the_same_configuration() {
    let yaml = |texts: &[&str]| assert_report(texts, &["--ingress-class=nginx"], true, "2 objects").yaml;
    let list = format!(r#"{{"apiVersion": "v1", "kind": "List", "items": [{INGRESS}]}}"#);
    let joined = format!("\u{feff}---\n# Empty.\n---{ROUTE}---\n{list}\n").replace('\n', "\r\n");
    assert_eq!(yaml(&[&joined]), yaml(&[ROUTE, INGRESS]));
}

#[test]
fn an_invalid_name_a_second_definition_and_an_empty_input_do_not_pass_silently() {
    assert_report(&[&ROUTE.replace("{name: cart}", "{name: My_Cart}")], &[], false, "A name must be");
    assert_report(&[ROUTE, &ROUTE.replace("80", "81")], &[], true, "a different definition in");
    assert!(run(&["# Nothing."], &[]).expect_err("no objects").to_string().contains("no Gateway"));
}

#[test]
fn no_output_quotes_a_secret() {
    for data in ["stringData: {tls.crt: x, tls.key: PRIVATE}", "data: PRIVATE", "data: {tls.key: \"PRIVATE"] {
        let secret =
            format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: tls}}\ntype: kubernetes.io/tls\n{data}");
        let printed = format!("{:?}", run(&[INGRESS, &secret], &["--ingress-class=nginx"]));
        assert!(printed.contains("Secret default/tls") || printed.contains("1.yaml"), "{printed}");
        assert!(!printed.contains("PRIVATE"), "{printed}");
    }
}

#[test]
fn a_garbled_secret_is_not_assumed_to_exist() {
    for (fields, is_garbled) in [
        ("apiVersion: v1, kind: Secrt", true),
        ("apiVersion: v1, kind: Tls, data: {}", true),
        ("apiVersion: k8s.io/v1, kind: Secret, stringData: {}", true),
        ("apiVersion: v1, kind: ServiceAccount", false),
        ("apiVersion: vault.example.com/v1, kind: Secret, spec: {}", false),
    ] {
        let manifest = format!("{{{fields}, metadata: {{name: tls}}}}");
        let outcome = run(&[INGRESS, &manifest], &["--ingress-class=nginx"]);
        assert_eq!(outcome.is_err(), is_garbled, "{fields}: {outcome:?}");
    }
}
