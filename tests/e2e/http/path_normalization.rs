//! Path normalization: no spelling of a request bypasses the route that protects its resource.

use std::io::{Read, Write};
use std::net::TcpStream;

use config::profile::Profile;

use crate::support::{Cluster, TIMEOUT, request, test_each_profile};

test_each_profile!(
    no_spelling_gets_past_a_guard,
    headers_that_a_service_could_confuse_with_others_are_dropped,
    accepted_path_spellings_reach_the_upstream_unchanged,
);

/// The status of a guard route. Everything else reaches the upstream, which returns 200.
const GUARDED: u16 = 403;

/// Characters that are valid in a path both literally and percent-encoded.
const SIGNS: &str = "!$&'()+,;=:@\"[]^|";

/// A configuration with `guards` that respond directly, and a catch-all route to the upstream.
fn document(guards: &[(String, &str)], open: &str, upstream: &str) -> String {
    let mut text = format!(
        "upstreams: {{a: {{endpoints: [\"http://@UPSTREAM@\"]{upstream}}}}}\nroutes:\n\
         - {{name: open, match: {{path: /}}, upstream: a, access: public{open}}}\n"
    );
    for (number, (path, hosts)) in guards.iter().enumerate() {
        text += &format!(
            "- {{name: guard-{number}, match: {{path: {path}{hosts}}}, respond: {{status: {GUARDED}}}, \
             access: public}}\n"
        );
    }
    text
}

/// The keys of a route: `strict` in the strict profile, and else only the profile.
fn keys(profile: Profile, strict: &str) -> &str {
    if profile == Profile::Strict { strict } else { ", profile: transparent" }
}

fn status(cluster: &Cluster, path: &str) -> u16 {
    request(cluster.nodes[0].http, "GET", path, &[], "").expect("the node runs").status
}

/// Sends these request headers, and returns the whole response.
fn ask(cluster: &Cluster, head: &str) -> String {
    let mut stream = TcpStream::connect(cluster.nodes[0].http).expect("the node runs");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a good timeout");
    stream.write_all(format!("{head}\r\nconnection: close\r\n\r\n").as_bytes()).expect("it is read");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("a response");
    answer
}

fn no_spelling_gets_past_a_guard(profile: Profile) {
    // given guards on paths with punctuation, on a prefix, on a regular expression, and on a host
    let guard = |path: String| (path, "");
    let mut guards: Vec<(String, &str)> = SIGNS
        .chars()
        .map(|sign| guard(format!("{{exact: {:?}}}", format!("/evil/items{sign}purge"))))
        .collect();
    guards.push(guard("{exact: /adm.php}".to_owned()));
    guards.push(guard("/adm".to_owned()));
    guards.push(guard("{regex: '/caf%C3%A9/.*'}".to_owned()));
    guards.push(("/".to_owned(), ", hosts: [admin.example]"));
    let cluster = Cluster::start(1, &document(&guards, keys(profile, ""), ""));

    // when their paths are requested in other spellings, then none reaches the upstream
    let mut past = Vec::new();
    let mut expect = |path: &str, expected: &[u16]| {
        let found = status(&cluster, path);
        if !expected.contains(&found) {
            past.push(format!("{path}: {found}"));
        }
    };

    for sign in SIGNS.chars() {
        // Some services treat the rest after a semicolon as a parameter, so the path is ambiguous.
        let expected = if sign == ';' { 400 } else { GUARDED };
        let code = format!("%{:02X}", u32::from(sign));
        for spelled in [sign.to_string(), code.to_lowercase(), code] {
            expect(&format!("/evil/items{spelled}purge"), &[expected]);
        }
    }

    for path in ["/adm", "/adm/x", "/%61dm/x", "/adm;v=1/x", "/adm;/x", "/caf%C3%A9/x", "/caf%c3%a9/x"] {
        expect(path, &[GUARDED]);
    }
    for path in ["/x/..;/adm/x", "/x/..;a=b/adm", "/x/..%3B/adm", "/adm%3Bv=1/x", "/;a/adm/x", "/x;/../adm"] {
        expect(path, &[400]);
    }
    for path in [
        "/adm%2Ephp",
        "/adm%5Cx",
        "/%5cadm",
        "/x/%2E%2e/adm",
        "/x%5C..%5Cadm",
        "/x/.%09./adm",
        "/adm%0A",
        "/adm%00",
        "/caf%C3%A9/%0Ax",
        "/%2F%5Cadm",
        "/%3Bx/adm",
    ] {
        expect(path, &[400]);
    }
    for path in ["/Adm/x", "/%41DM", "/adm.php/", "/ADM.php/", "/CAF%C3%A9/x"] {
        expect(path, &[400]);
    }
    for path in ["/x;v=1/y", "/Admission/", "/Docs/Adm"] {
        expect(path, &[200]);
    }

    for host in
        ["admin.example", "admin.example.", "ADMIN.Example", "admin.example:80", "Admin.Example.:8080"]
    {
        let answer = ask(&cluster, &format!("GET /x HTTP/1.1\r\nhost: {host}"));
        if !answer.starts_with(&format!("HTTP/1.1 {GUARDED}")) {
            past.push(format!("{host}: {answer}"));
        }
    }

    assert!(past.is_empty(), "{past:#?}");
}

fn headers_that_a_service_could_confuse_with_others_are_dropped(profile: Profile) {
    let edits = ", headers: {request: {remove: [x-admin], set: {x-edge: eu-1}}}";
    let cluster = Cluster::start(1, &document(&[], edits, ""));
    let sent = "GET /x HTTP/1.1\r\nhost: h\r\nX_Admin: 1\r\nX_Edge: spoof\r\nx-admin: 2\r\nX_Other: 3\r\n\
                x-plain: 4\r\nX_Left: 9";

    // given a route with default settings, then none passes
    let seen = ask(&cluster, sent).to_ascii_lowercase();
    assert!(seen.contains("x-edge: eu-1") && seen.contains("x-plain: 4"), "{seen}");
    assert!(["x_admin", "x_edge", "x-admin", "x_other"].iter().all(|gone| !seen.contains(gone)), "{seen}");

    // and given one that accepts underscores, then those that the configuration does not use pass
    let applied = cluster.apply(&document(
        &[],
        &format!("{edits}{}", keys(profile, ", accept: underscores")),
        ", deadline_header: x-left",
    ));
    assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    let seen = ask(&cluster, sent).to_ascii_lowercase();
    assert!(seen.contains("x-edge: eu-1") && seen.contains("x_other: 3"), "{seen}");
    assert!(["x_admin", "x_edge", "x-admin", "x_left"].iter().all(|gone| !seen.contains(gone)), "{seen}");

    // but look-alikes of framing headers are still rejected
    for name in ["Content_Length", "X_Forwarded_For", "Quorumgate_Flags"] {
        let answer = ask(&cluster, &format!("GET /x HTTP/1.1\r\nhost: h\r\n{name}: 1"));
        assert!(answer.starts_with("HTTP/1.1 400"), "{name}: {answer}");
    }
}

fn accepted_path_spellings_reach_the_upstream_unchanged(profile: Profile) {
    // given a route that accepts encoded and repeated slashes, a guard, and an upstream with `preserve_host`
    let guards = [("/admin".to_owned(), "")];
    let open = keys(
        profile,
        ", accept: [encoded-slashes, empty-segments, encoded-dots, encoded-backslashes, encoded-controls]",
    );
    let cluster = Cluster::start(1, &document(&guards, open, ", preserve_host: true"));

    for path in [
        "/@scope%2Fname",
        "/api/v4/projects/group%2fproject/issues",
        "/bucket//a///b",
        "/caf%c3%a9/%61",
        "/src%2Fmain%2Ec",
        "/users/CORP%5Cann",
        "/Icon%0D",
    ] {
        let answer = ask(&cluster, &format!("GET {path}?a=%2F HTTP/1.1\r\nhost: Registry.example:81"));
        assert!(answer.contains(&format!("GET {path}?a=%2F HTTP/1.1")), "{path}: {answer}");
        assert!(answer.contains("\\nhost: Registry.example:81"), "{path}: {answer}");
    }

    // then the guard applies to every path that a service could read as its own
    for path in [
        "/admin%2Fx",
        "//admin/x",
        "/%2Fadmin",
        "//admin%2fx",
        "/x/..%2Fadmin",
        "/admin//x%2Fy",
        "/a//..;/admin",
    ] {
        assert_ne!(status(&cluster, path), 200, "{path}");
    }

    // and without the setting all of it is refused
    let applied = cluster.apply(&document(&guards, "", ""));
    assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    for path in ["/@scope%2Fname", "/bucket//a", "/a%2Eb", "/a%5Cb", "/a%0D"] {
        assert_eq!(status(&cluster, path), 400, "{path}");
    }
    let answer = ask(&cluster, "GET /x HTTP/1.1\r\nhost: h");
    assert!(answer.contains(&format!("\\nhost: {}", cluster.upstream.address)), "{answer}");
}
