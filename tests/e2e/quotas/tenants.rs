//! Per-tenant limits change on every node without a new revision, and survive restarts.

use serde_json::{Value, json};

use crate::support::{Cluster, GATEWAY, assert_fails, assert_timing, ok, request, until_decided};

#[test]
fn a_tenants_limit_is_changed_without_a_new_configuration() {
    let gateway = GATEWAY
        .replace("routes:\n", "plans: {gold: {limits: {five-a-minute: 30/min}}}\nroutes:\n")
        .replace("quotas:\n", "quotas:\n  spend: {key: tenant, unit: USD, limit: 5, period: month}\n");
    let mut cluster = Cluster::start(3, &gateway);
    let limits = |cluster: &Cluster, node: usize, tenant: &str| {
        let shown = cluster.admin(node, &format!("/v1/tenants/{tenant}")).json();
        shown["in_force"]["five-a-minute"].to_string()
    };

    // when two tenants get records
    ok(&cluster.run(&["tenant", "set", "acme", "--limit", "five-a-minute={rate: 1/min, burst: 2}"]));
    ok(&cluster.run(&["tenant", "set", "globex", "--plan", "gold"]));

    // then each node knows them once the command returns, and other tenants are unaffected
    for node in 0..3 {
        assert_eq!(limits(&cluster, node, "acme"), "{\"burst\":2,\"rate\":\"1/min\"}");
        assert_eq!(limits(&cluster, node, "globex"), "\"30/min\"");
        assert_eq!(limits(&cluster, node, "other"), "\"5/min\"");
    }
    assert_eq!(cluster.status(0)["revision"], 1);

    // and adding a limit keeps the plan
    ok(&cluster.run(&["tenant", "set", "globex", "--limit", "plenty=7/s"]));
    let shown = ok(&cluster.run(&[
        "tenant",
        "set",
        "globex",
        "--limit",
        "spend=9.50",
        "--billing-anchor",
        "2026-01-31",
    ]));
    assert!(shown.contains("billing anchor 2026-01-31") && shown.contains("spend: 9.5"), "{shown}");
    assert_eq!(limits(&cluster, 0, "globex"), "\"30/min\"");

    // and applying a configuration that a record overrides prints a warning
    let other = gateway.replace("routes:\n", "tenants: {acme: {limits: {five-a-minute: 9/min}}}\nroutes:\n");
    let output = ok(&cluster.apply(&other));
    assert!(output.contains("no effect on tenant acme, whose record overrides it"), "{output}");
    ok(&cluster.run(&["rollback", "1"]));
    let token = cluster.token("acme", &["orders:read"]);
    let statuses = cluster.burst(6, "/orders", &token);
    assert!(statuses.get(&200).is_some_and(|admitted| *admitted <= 2), "{statuses:?}");

    // and invalid changes are rejected with a reason
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--plan", "golden"]), "golden");
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--limit", "five=1/s"]), "five");
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--limit", "spend=1/s"]), "`period: month`");
    assert_fails(&cluster.run(&["tenant", "set", "acme"]), "Specify --plan, --limit or");
    assert_fails(&cluster.run(&["tenant", "remove", "unknown"]), "Tenant \"unknown\" has no record");
    assert_fails(&cluster.apply(GATEWAY), "Plan \"gold\" cannot be removed, because it is used by 1 tenant");

    // and the list can be imported
    let list = ok(&cluster.run(&["tenant", "list"]));
    assert_eq!(
        list,
        "tenants:\n  \"acme\": {limits: {five-a-minute: {burst: 2, rate: 1/min}}}\n  \
         \"globex\": {limits: {plenty: 7/s, spend: 9.5}, plan: gold, billing_anchor: 2026-01-31}"
    );
    ok(&cluster.run(&["tenant", "remove", "acme"]));
    assert_eq!(limits(&cluster, 1, "acme"), "\"5/min\"");
    std::fs::write(cluster.folder.path().join("tenants.yaml"), &list).expect("written");
    assert_eq!(ok(&cluster.run(&["tenant", "import", "tenants.yaml"])), "Tenants imported: 2");

    // and the records survive a restart of all nodes
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    assert_eq!(ok(&cluster.run(&["tenant", "list"])), list);
    assert_eq!(limits(&cluster, 2, "acme"), "{\"burst\":2,\"rate\":\"1/min\"}");
}

/// Sends each body to another node at the same time, and compares the sorted statuses.
#[track_caller]
fn assert_concurrent_patches(cluster: &Cluster, path: &str, bodies: &[Value], expected: [u16; 3]) {
    let mut statuses: Vec<u16> = std::thread::scope(|scope| {
        let send = |(admin, body): (_, &Value)| {
            let body = body.to_string();
            scope.spawn(move || request(admin, "PATCH", path, &[], &body).expect("the node runs").status)
        };
        let threads: Vec<_> = cluster.nodes.iter().map(|node| node.admin).zip(bodies).map(send).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    statuses.sort_unstable();

    let accepted = |statuses: &[u16]| statuses.iter().filter(|status| **status == 200).count();
    assert!(accepted(&statuses) <= accepted(&expected), "{statuses:?}, expected {expected:?}");
    assert_timing!(!statuses.contains(&503) && !statuses.contains(&504), "no leader: {statuses:?}");
    assert_eq!(statuses, expected);
}

#[test]
fn simultaneous_updates_through_different_nodes_are_merged_or_rejected_but_never_lost() {
    let gateway = "{upstreams: {}, routes: [], quotas: {q: {key: tenant, limit: 1, period: month}}, \
                   plans: {gold: {limits: {q: 2}}}}";
    crate::support::retry_on_stall(|| {
        let cluster = Cluster::start(3, gateway);
        let path = "/v1/tenants/acme";
        let read = || cluster.admin(0, path).json();
        for _ in 0..3 {
            // when each node sets another setting, then the tenant has all of them
            let set = [
                json!({"plan": "gold"}),
                json!({"limits": {"q": 5}}),
                json!({"billing_anchor": "2026-01-31"}),
            ];
            assert_concurrent_patches(&cluster, path, &set, [200; 3]);
            assert_eq!(
                read()["record"],
                json!({"plan": "gold", "limits": {"q": "5"}, "billing_anchor": "2026-01-31"})
            );

            // and of three updates of the same version, one succeeds
            let conditional = format!("{path}?expected={}", read()["version"].as_str().expect("a version"));
            let raises = [6, 6, 7].map(|limit| json!({"limits": {"q": limit}}));
            assert_concurrent_patches(&cluster, &conditional, &raises, [200, 409, 409]);

            // and null removes a setting
            let remove =
                [json!({"plan": null}), json!({"limits": {"q": null}}), json!({"billing_anchor": null})];
            assert_concurrent_patches(&cluster, path, &remove, [200; 3]);
            assert_eq!(read()["record"], json!({}));
        }
        let invalid = [json!({}), json!({"pln": "gold"}), json!({"limits": {"typo": null}})];
        assert_concurrent_patches(&cluster, path, &invalid, [422; 3]);

        let shown = ok(&cluster.run(&["tenant", "show", "acme"]));
        let (_, version) = shown.split_once("version ").expect("a version");
        let set = ["tenant", "set", "acme", "--plan", "gold", "--expect-version", version];
        ok(&cluster.run(&set));
        assert_fails(&cluster.run(&set), "do not have the expected version");
        assert!(ok(&cluster.run(&["audit"])).contains("PATCH /v1/tenants/acme plan=null"));
    });
}

/// One node whose route `/many` charges the quota `monthly`.
fn selling() -> Cluster {
    let gateway = GATEWAY
        .replace(
            "routes:\n",
            "plans: {free: {limits: {monthly: 1}}, gold: {limits: {monthly: 100}}}\nroutes:\n",
        )
        .replace("quotas:\n", "quotas:\n  monthly: {key: tenant, limit: 5, period: month}\n")
        .replace("[plenty]", "[monthly]");
    Cluster::start(1, &gateway)
}

/// Runs `quorumgate tenant ARGS`, and returns its standard error followed by its standard output.
fn tenant(cluster: &Cluster, args: &str) -> String {
    let output = cluster.run(&Vec::from_iter(["tenant"].into_iter().chain(args.split(' '))));
    String::from_utf8_lossy(&output.stderr).into_owned() + &ok(&output)
}

#[track_caller]
fn assert_contains(output: &str, expected: &str) {
    assert!(output.contains(expected), "{expected:?} is missing in {output}");
}

#[test]
fn an_import_keeps_settings_without_a_column_and_reports_those_that_it_removes() {
    let cluster = selling();
    let record = || cluster.admin(0, "/v1/tenants/acme").json()["record"].clone();
    let import = |content: &str, flags: &str| {
        std::fs::write(cluster.folder.path().join("file"), content).expect("written");
        tenant(&cluster, &format!("import file{flags}"))
    };
    tenant(&cluster, "set acme --plan free --limit plenty=7/s --billing-anchor 2026-01-15");

    // A missing column changes nothing.
    assert_eq!(import("tenant,plan\nacme,gold\n", ""), "Tenants imported: 1");

    // Neither does a dry run.
    let output = import("tenants: {acme: {plan: gold}}", " --dry-run --allow-data-loss");
    assert_fails(&cluster.run(&["tenant", "import", "file"]), "such as the billing anchor 2026-01-15");
    assert_contains(&output, "removes the billing anchor of 1 tenant: acme (was 2026-01-15)");
    assert_contains(&output, "1 of 1 tenants would change");
    assert_contains(&tenant(&cluster, "set acme --clear-plan --dry-run"), "acme (was gold)");
    for (method, path) in [
        ("POST", "/v1/tenants?dry_run=true&allow_data_loss=true"),
        ("DELETE", "/v1/tenants/acme?dry_run=true"),
    ] {
        let response = request(cluster.nodes[0].admin, method, path, &[], "tenants: {acme: {}}");
        assert_contains(&response.expect("the node runs").body, "acme (was gold)");
    }
    assert_eq!(
        record(),
        json!({"plan": "gold", "limits": {"plenty": "7/s"}, "billing_anchor": "2026-01-15"})
    );

    // An empty cell removes its setting.
    assert_contains(&import("tenant,plenty\nacme,\n", ""), "acme (plenty was 7/s)");
    assert_eq!(record(), json!({"plan": "gold", "billing_anchor": "2026-01-15"}));

    // So does `null` in YAML.
    tenant(&cluster, "set acme --limit plenty=7/s");
    import("tenants: {acme: {plan: gold, billing_anchor: null, limits: {plenty: null}}}", "");
    assert_eq!(record(), json!({"plan": "gold"}));

    assert_contains(&tenant(&cluster, "remove acme"), "warning: The change removes the plan");
    assert_eq!(import(&tenant(&cluster, "list"), ""), "Tenants imported: 0");
    let audit = ok(&cluster.run(&["audit"]));
    assert!(audit.contains("PATCH /v1/tenants tenant=acme") && !audit.contains("dry_run"), "{audit}");
}

#[test]
fn tenants_and_scheduled_changes_follow_a_renamed_plan_and_its_rollback() {
    let cluster = selling();
    let with_plans = |plans: &str| {
        let active = ok(&cluster.run(&["show", "1"]));
        cluster.apply(&active.replace("gold: {", plans))
    };
    let assert_called = |plan: &str| {
        let acme = cluster.admin(0, "/v1/tenants/acme").json();
        assert_eq!((&acme["record"]["plan"], &acme["in_force"]["monthly"]), (&json!(plan), &json!("100")));
        assert_contains(&tenant(&cluster, "show globex"), &format!("plan {plan}"));
        let listed = tenant(&cluster, &format!("list --plan {plan}"));
        assert!(listed.contains("acme") && listed.contains("globex"), "{listed}");
        assert_eq!(cluster.admin(0, "/v1/usage?tenant=acme").json()["usage"][0]["plan"], plan);
    };
    tenant(&cluster, "set acme --plan gold");
    ok(&cluster.run(&["quota", "grant", "monthly", "--tenant", "acme", "1", "--id", "order-1"]));
    tenant(&cluster, "set globex --plan gold --at period-end");

    assert_fails(&with_plans("business: {"), "add `renamed_from: gold`");
    ok(&with_plans("business: {renamed_from: gold, "));
    assert_called("business");

    ok(&with_plans("team: {renamed_from: business, "));
    assert_fails(&with_plans("gold: {}, team: {"), "would share their tenants");
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--plan", "gold"]), "expected the name of a plan");
    tenant(&cluster, "set acme --plan team");
    assert_called("team");

    ok(&cluster.run(&["rollback", "1"]));
    assert_called("gold");
}

#[test]
fn an_import_stores_nothing_if_a_later_batch_would_be_rejected() {
    let cluster = selling();
    tenant(&cluster, "set zeta --plan gold");
    let entries: String = (0..10_000).map(|number| format!("  t{number}: {{}}\n")).collect();
    let file = format!("tenants:\n{entries}  zeta: {{}}\n");
    std::fs::write(cluster.folder.path().join("file"), file).expect("written");

    let import = cluster.run(&["tenant", "import", "file"]);

    assert_fails(&import, "No tenants were set. Batch 2 of 2");
    assert_fails(&import, "such as the plan gold of \"zeta\"");
    assert_eq!(cluster.admin(0, "/v1/tenants").json()["count"], 1);
}

#[test]
fn a_suspension_and_a_scheduled_downgrade_are_visible_survive_an_import_and_can_be_cancelled() {
    // given a tenant that has used more than the plan `free` allows
    let cluster = selling();
    let token = cluster.token("acme", &[]);
    tenant(&cluster, "set acme --plan gold");
    cluster.spend(2, "/many", &token);
    cluster.wait(0, "/v1/usage?tenant=acme", "usage is reported", |it| it.json()["usage"][0]["used"] == "2");

    // then only an immediate downgrade gets a warning
    assert_contains(&tenant(&cluster, "set acme --plan free --dry-run"), "monthly: 2 used of 1, 0 left");
    let output = tenant(&cluster, "set acme --plan free --at period-end");
    assert!(output.starts_with("acme, on the plan gold"), "{output}");
    assert_contains(&output, "-01T00:00:00Z, when the period of quota monthly ends");

    // when it is suspended
    assert_eq!(tenant(&cluster, "suspend acme --reason unpaid"), "Suspended tenant acme.");
    assert_contains(&tenant(&cluster, "suspend acmee"), "warning");
    assert_fails(&cluster.run(&["tenant", "suspend", "acme", "--reason", "a\nb"]), "one line");
    assert_contains(&cluster.get(0, "/many", Some(&token)).body, "unpaid");
    assert_contains(&ok(&cluster.run(&["audit"])), "POST /v1/tenants/acme/suspend reason=unpaid");

    // then importing the list changes nothing
    ok(&cluster.run(&["tenant", "set", "globex", "--limit", "monthly={included: 5, up_to: unlimited}"]));
    let output = tenant(&cluster, "set globex --limit plenty=unlimited --billing-anchor 2026-01-31T14:30Z");
    assert_contains(&output, "plenty: unlimited (own limit)");
    let list = tenant(&cluster, "list");
    assert_contains(&list, "# \"acme\" suspended: unpaid\n# \"acme\" scheduled: plan free at ");
    for export in [list.clone(), tenant(&cluster, "list --output json")] {
        std::fs::write(cluster.folder.path().join("file"), export).expect("written");
        tenant(&cluster, "import file");
        assert_eq!(tenant(&cluster, "list"), list);
    }

    // and both can be cancelled
    assert_eq!(tenant(&cluster, "resume acme"), "Resumed tenant acme.");
    let repeated = tenant(&cluster, "resume acme");
    assert!(repeated.contains("was not suspended") && !repeated.contains("Resumed"), "{repeated}");
    cluster.spend(1, "/many", &token);
    tenant(&cluster, "unschedule acme");
    assert_fails(&cluster.run(&["tenant", "unschedule", "acme"]), "has no scheduled change");
}

#[test]
fn closing_a_period_starts_the_next_one_at_0_and_is_safe_to_repeat() {
    // given a free tenant with usage and an unspent top-up
    let cluster = selling();
    let token = cluster.token("acme", &[]);
    let wait_for_row = |period: &str, used: &str, plan: Value| {
        cluster.wait(0, &format!("/v1/usage?tenant=acme&period={period}"), "usage is reported", |it| {
            let rows = &it.json()["usage"];
            rows[0]["used"] == used && rows[0]["plan"] == plan && rows[1].is_null()
        });
    };
    cluster.spend(4, "/many", &token);
    ok(&cluster.run(&["quota", "grant", "monthly", "--tenant", "acme", "7", "--id", "top-up"]));
    assert_contains(&tenant(&cluster, "close-period acme --dry-run"), "monthly: period");
    wait_for_row("current", "4", Value::Null);
    let carried_over =
        cluster.run(&["tenant", "set", "acme", "--limit", "monthly={included: 8, up_to: 50}", "--dry-run"]);
    assert_contains(&String::from_utf8_lossy(&carried_over.stderr), "tenant close-period");

    // when it subscribes, and the command is repeated
    let subscribe = "close-period acme --plan gold --id evt-1";
    assert_contains(
        &tenant(&cluster, subscribe),
        "Closed the period of tenant acme. The next one has plan gold.",
    );
    cluster.spend(2, "/many", &token);
    assert_contains(&tenant(&cluster, subscribe), "already closed");

    // then each period has its own requests and plan
    wait_for_row("previous", "4", Value::Null);
    wait_for_row("current", "2", json!("gold"));
    cluster.wait(0, "/v1/usage?tenant=acme", "the top-up has moved", |it| {
        it.json()["usage"][0]["granted"] == "7"
    });
    assert_contains(&ok(&cluster.run(&["audit"])), "POST /v1/tenants/acme/close-period id=evt-1");

    // and mistakes are reported
    assert_contains(&tenant(&cluster, "close-period acmee --dry-run"), "warning");
    for (flag, value, error) in [
        ("--id", "evt-1", "with other settings"),
        ("--id", "", "1 to 256 bytes"),
        ("--quota", "plenty", "no period that ends"),
        ("--plan", "glod", "glod"),
    ] {
        assert_fails(&cluster.run(&["tenant", "close-period", "acme", flag, value]), error);
    }
}

#[test]
fn credit_pays_before_overage_unless_the_quota_has_the_other_order() {
    for (order, overage) in [("", "1"), ("overflow_after: overage", "3")] {
        let quotas = format!(
            "quotas:\n  \
             monthly: {{key: [tenant, route], limit: 1, period: month, overflow: credit, {order}}}\n  \
             credit: {{key: [tenant, route], limit: 0, period: never}}\n"
        );
        let cluster =
            Cluster::start(1, &GATEWAY.replace("quotas:\n", &quotas).replace("[plenty]", "[monthly]"));
        ok(&cluster.run(&["tenant", "set", "acme", "--limit", "monthly={included: 2, up_to: 50}"]));

        ok(&cluster
            .run(&["quota", "grant", "credit", "--tenant", "acme", "--route", "many", "2", "--id", "order"]));

        cluster.spend(5, "/many", &cluster.token("acme", &[]));
        cluster.wait(0, "/v1/usage?quota=monthly", "usage is reported", |it| {
            let row = &it.json()["usage"][0];
            row["overage"] == overage && (!order.is_empty() || row["paid_by_credit"] == "2")
        });
    }
}

#[test]
fn a_grant_waits_for_the_trial_that_adds_its_quota() {
    let with = |quotas: &str| format!("{{routes: [], quotas: {{{quotas}}}}}");
    let cluster = Cluster::start(1, &with("old: {key: tenant, limit: 1, period: month}"));
    let trial = with(
        "renamed: {renamed_from: old, key: tenant, limit: 1, period: month}, \
         credit: {key: tenant, limit: 0, period: never}",
    );
    let post = |path: &str, body: &str| {
        request(cluster.nodes[0].admin, "POST", path, &[], body).expect("the node runs")
    };
    let grant = |quota: &str| {
        post(
            &format!("/v1/quotas/{quota}/grants"),
            r#"{"id": "a", "key": {"tenant": "acme"}, "amount": "5"}"#,
        )
    };
    assert_eq!(post("/v1/config?confirm_within=1h", &trial).status, 200);

    assert_eq!(until_decided(|| grant("renamed")).status, 200);
    let rejected = grant("credit");
    assert!(rejected.status == 503 && rejected.body.contains("is on trial"), "{rejected:?}");

    ok(&cluster.run(&["confirm"]));
    assert_eq!(grant("credit").status, 200);
}

#[test]
fn a_void_removes_the_credit_that_a_node_has_prefetched() {
    let quotas = "quotas:\n  credit: {key: tenant, limit: 0, period: never}\n";
    let cluster = Cluster::start(1, &GATEWAY.replace("quotas:\n", quotas).replace("[plenty]", "[credit]"));
    ok(&cluster.run(&["quota", "grant", "credit", "--tenant", "acme", "100000", "--id", "order"]));
    cluster.spend(40, "/many", &cluster.token("acme", &[]));
    cluster.wait(0, "/v1/usage?quota=credit", "the node has a prefetch", |it| {
        let row = &it.json()["usage"][0];
        row["used"] == "40" && row["reserved"].as_str().is_some_and(|reserved| reserved != "0")
    });

    let output = ok(&cluster.run(&["quota", "void", "credit", "--id", "order"]));

    assert!(output.contains("removed 99960 of 100000"), "{output}");
}
