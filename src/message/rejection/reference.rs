//! Generates and checks docs/reference/errors.md.

use std::collections::BTreeSet;
use std::path::Path;

use super::ProblemType;

const INTRODUCTION: &str = r#"# Errors

<!-- Generated from src/message/rejection/problem_type.rs. Rewrite it with `WRITE_SCHEMAS=1 cargo test -p quorumgate-message rejection::reference`. -->

When the gateway rejects a request, it responds with `application/problem+json` (RFC 9457):

```json
{
  "type": "urn:quorumgate:problem:over-quota",
  "title": "Rate limit exceeded",
  "status": 429,
  "request_id": "5f0c1e7a9b3d4c2e00000000000004d2",
  "violated-policies": ["per-tenant"]
}
```

Match on `type`, which is stable. The wording of `title` and of the optional `detail` may change. `request_id` equals the
`x-request-id` header unless the route keeps a proxy's, and is the argument of `quorumgate explain`. The last part of `type` is also the reason in metrics and logs.

- A rejected gRPC call gets HTTP status 200 with `grpc-status`, and the title and detail in `grpc-message`.
- The `upstream-*` types and `overloaded` also set `Proxy-Status` (RFC 9209).
- On a route with `stale_if_error` or `fallback`, an HTTP client may get that response instead of an `upstream-*` error, and a
  gRPC client then gets `UNAVAILABLE`. Metrics and logs keep the original type.
- An HTTP/1.1 request whose head is unparsable, too large or too slow is rejected before it has a request id, without a
  problem document.
- A response that fails after its head was sent is aborted. Metrics and logs show the reason `upstream-cut`, `client-left`, `revoked` or
  `slot-expired`.
- On a route with a `meter`, the document also has an `error` object with `message`, `type`, `code` and `status`, which the
  SDKs of OpenAI, Anthropic and Google read.

Each entry has the HTTP and gRPC status, the cause, and what to do.
"#;

fn page() -> String {
    let mut sections = String::new();
    for &problem in ProblemType::ALL {
        let slug = problem.slug();
        let status = match problem {
            ProblemType::NotPermitted => "3xx or 4xx".to_owned(),
            _ => problem.status().as_u16().to_string(),
        };
        let grpc = problem.grpc_code().name();
        sections += &format!("\n## {slug}\n\n{status}, `{grpc}`. {} {}\n", problem.cause(), problem.remedy());
    }
    format!("{INTRODUCTION}{sections}")
}

#[test]
fn the_page_lists_every_problem_type() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/errors.md");
    if std::env::var_os("WRITE_SCHEMAS").is_some() {
        std::fs::write(&path, page()).expect("the page is writable");
    }
    let found = std::fs::read_to_string(&path).expect("the page exists");
    assert!(found == page(), "{} is out of date; see the top of this file", path.display());
}

#[test]
fn slugs_are_unique() {
    let slugs: BTreeSet<_> = ProblemType::ALL.iter().map(|problem| problem.slug()).collect();
    assert_eq!(slugs.len(), ProblemType::ALL.len());
}
