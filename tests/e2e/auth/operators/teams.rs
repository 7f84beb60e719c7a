//! The operators of a team: ownership, trials, and when their changes are authorized.

use std::net::TcpListener;
use std::process::Output;

use super::{enable_remote_admin, remote, wait_for_audit};
use crate::support::signer::Signer;
use crate::support::{Cluster, assert_fails, ok};

const BASE: &str = r#"
teams: {pay: {trial_max: 1h}}
upstreams:
  pay: {endpoints: "http://127.0.0.1:1"}
  pay-eu: {endpoints: "http://127.0.0.1:2"}
  shop: {endpoints: "http://127.0.0.1:3"}
routes:
  - {name: pay, match: {path: /pay}, upstream: pay, access: public}
  - {name: pay-eu, match: {path: /pay-eu}, upstream: pay-eu, access: public}
  - {name: shop, match: {path: /shop}, upstream: shop, access: public}
"#;

struct Teams {
    cluster: Cluster,
    port: u16,
}

impl Teams {
    fn start() -> Self {
        let mut cluster = Cluster::start(1, BASE);
        let port = enable_remote_admin(&mut cluster, "", "");
        Self { cluster, port }
    }

    /// Returns the token.
    fn add_operator(&self, team: &str) -> String {
        ok(&self.cluster.run(&["operator", "add", &format!("{team}-operator"), "--team", team]))
    }

    /// Runs a command with `yaml` in `team.yaml`.
    fn run(&self, token: &str, yaml: &str, args: &[&str]) -> Output {
        std::fs::write(self.cluster.folder.path().join("team.yaml"), yaml).expect("written");
        remote(&self.cluster, self.port, token, args)
    }
}

#[test]
fn a_team_needs_a_grant_for_a_trial_and_confirms_only_its_own() {
    let teams = Teams::start();
    let pay = teams.add_operator("pay");
    let shop = teams.add_operator("shop");
    let trial = |length| ["apply", "team.yaml", "--confirm-within", length];
    let by_pay = BASE.replace(":1\"", ":11\"");
    let by_both = by_pay.replace(":3\"", ":13\"");
    assert_fails(&teams.run(&shop, &BASE.replace(":3\"", ":13\""), &trial("1m")), "teams.shop.trial_max");
    assert_fails(&teams.run(&pay, &by_pay, &trial("2h")), "teams.pay.trial_max");

    ok(&teams.run(&pay, &by_pay, &trial("1h")));
    assert_fails(&teams.run(&pay, &by_pay, &trial("1h")), "already has a configuration on trial");
    assert_fails(&teams.run(&shop, &by_both, &["apply", "team.yaml"]), "Another team or operator");
    assert_fails(&teams.run(&shop, "", &["confirm"]), "has no configuration on trial");

    ok(&teams.run(&pay, "", &["confirm"]));
    ok(&teams.run(&shop, &by_both, &["apply", "team.yaml"]));
}

#[test]
fn a_team_cannot_write_a_tcp_route_even_under_its_own_name() {
    let teams = Teams::start();
    let pay = teams.add_operator("pay");
    let with_upstream =
        BASE.replace("upstreams:\n", "upstreams:\n  pay-tcp: {endpoints: '127.0.0.1:4', protocol: tcp}\n");
    let route =
        "{name: pay-tcp, match: {listeners: https, hosts: shop.test}, upstream: pay-tcp, access: public}";

    ok(&teams.run(&pay, &with_upstream, &["apply", "team.yaml"]));
    let with_route = format!("{with_upstream}tcp_routes: [{route}]\n");
    assert_fails(&teams.run(&pay, &with_route, &["apply", "team.yaml"]), "cannot change `tcp_routes`");
}

#[test]
fn a_forbidden_plan_is_audited_and_makes_the_node_fetch_nothing() {
    let teams = Teams::start();
    let pay = teams.add_operator("pay");
    let provider = TcpListener::bind("127.0.0.1:0").expect("a port");
    provider.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}/keys", provider.local_addr().expect("bound"));
    let issuer = format!("{BASE}issuers: {{x: {{issuer: x, audiences: a, jwks_url: \"{url}\"}}}}\n");
    let plan = ["plan", "team.yaml"];

    assert_fails(&teams.run(&pay, &issuer, &plan), "may change only its own");

    assert!(provider.accept().is_err(), "the node connected to the URL");
    wait_for_audit(&teams.cluster, "may change only its own");

    // A longer name stops being the team's once it is another team's.
    let other_endpoint = BASE.replace(":2\"", ":12\"");
    ok(&teams.run(&pay, &other_endpoint, &plan));
    teams.add_operator("pay-eu");
    assert_fails(&teams.run(&pay, &other_endpoint, &plan), "may change only its own");
}

#[test]
fn show_names_the_revision_that_keeps_an_owner_from_overwriting_a_team() {
    let teams = Teams::start();
    let pay = teams.add_operator("pay");
    let shown = teams.cluster.run(&["show"]);
    assert!(String::from_utf8_lossy(&shown.stderr).contains("`--expect-revision 1`"), "{shown:?}");
    std::fs::write(teams.cluster.folder.path().join("copy.yaml"), ok(&shown)).expect("written");
    ok(&teams.run(&pay, &BASE.replace(":1\"", ":11\""), &["apply", "team.yaml"]));
    assert_fails(&teams.cluster.run(&["apply", "copy.yaml", "--expect-revision", "1"]), "409");
}

#[test]
fn a_team_applies_without_the_files_of_contracts_and_public_keys() {
    // given a configuration whose files only the owner had
    let teams = Teams::start();
    let pay = teams.add_operator("pay");
    let contract = teams.cluster.folder.path().join("shop.yaml");
    let key = teams.cluster.folder.path().join("main.jwk");
    std::fs::write(&contract, "{openapi: 3.1.0, info: {title: a, version: '1'}, paths: {/shop: {get: {}}}}")
        .expect("written");
    std::fs::write(&key, Signer::new("k").public_jwk().to_string()).expect("written");
    let sections = "contracts: {shop: {file: shop.yaml}}
issuers: {main: {issuer: main, audiences: a, keys: [{algorithm: EdDSA, public_key: {file: main.jwk}}]}}";
    ok(&teams
        .cluster
        .apply(&(BASE.replace("upstream: shop,", "upstream: shop, contract: shop,") + sections)));
    for file in [contract, key] {
        std::fs::remove_file(file).expect("removed");
    }

    // when the team edits what `show` prints
    let edited = ok(&teams.run(&pay, "", &["show"])).replace(":1\"", ":11\"");
    ok(&teams.run(&pay, &edited, &["plan", "team.yaml"]));
    let applied = teams.run(&pay, &edited, &["apply", "team.yaml"]);

    // then the cluster keeps both files, and says so
    ok(&applied);
    assert_eq!(String::from_utf8_lossy(&applied.stderr).matches("the cluster keeps the version").count(), 2);
    assert_eq!(ok(&teams.cluster.run(&["show"])), edited);
    assert_eq!(teams.cluster.get(0, "/shop/unknown", None).status, 404);

    // and a file that the cluster does not have is still an error
    for file in ["shop.yaml", "main.jwk"] {
        assert_fails(&teams.cluster.apply(&edited.replace(file, "misspelled")), "misspelled");
    }
}

#[test]
fn a_team_sees_the_paths_of_its_own_routes_only() {
    let teams = Teams::start();
    let pay = teams.add_operator("pay");
    teams.add_operator("pay-eu");

    for (path, is_shown) in [("/pay/a", true), ("/pay-eu/b", false), ("/shop/c", false), ("/unrouted", false)]
    {
        let response = teams.cluster.get(0, path, None);
        let id = response.header("x-request-id").expect("an ID");
        teams.cluster.wait(0, &format!("/v1/requests/{id}"), "recording", |it| it.body.contains(path));

        for args in [&["explain", id][..], &["explain"]] {
            assert_eq!(ok(&teams.run(&pay, "", args)).contains(path), is_shown, "{path}");
        }
    }
}

#[test]
fn a_team_purges_only_the_cache_of_its_own_routes() {
    let teams = Teams::start();
    teams.cluster.activate(&BASE.replace("access: public", "access: public, cache: {}"));
    let pay = teams.add_operator("pay");

    ok(&teams.run(&pay, "", &["cache", "purge", "--route", "pay-eu"]));
    assert_fails(
        &teams.run(&pay, "", &["cache", "purge", "--route", "shop"]),
        "may purge only its own routes",
    );
}
