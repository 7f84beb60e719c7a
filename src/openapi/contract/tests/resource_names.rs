use super::*;

/// A document as grpc-gateway writes it. Each operation has an ID, a path, and the patterns of its
/// parameters.
fn document(operations: &[(&str, &str, &[&str])]) -> Value {
    let paths = operations.iter().map(|(id, path, patterns)| {
        let names = path.split(['{', '}']).skip(1).step_by(2);
        let parameters = names.zip(*patterns).map(|(name, pattern)| {
            json!({"name": name, "in": "path", "required": true, "type": "string", "pattern": pattern})
        });
        (*path, json!({"get": {"operationId": id, "parameters": Value::from_iter(parameters)}}))
    });
    json!({"swagger": "2.0", "paths": Value::from_iter(paths), "definitions": {"rpcStatus": {}}})
}

fn library() -> Value {
    document(&[
        ("shelf", "/v1/{name}", &["shelves/[^/]+"]),
        ("book", "/v1/{name_1}", &["shelves/[^/]+/books/[^/]+"]),
        ("mine", "/v1/{name_2}", &["shelves/mine"]),
        ("operations", "/v1/{name_3}", &["operations"]),
        ("operation", "/v1/{name_4}", &["operations/.+"]),
        ("books", "/v1/{parent}/books", &["shelves/[^/]+"]),
        ("export", "/v1/{name}:export", &["shelves/[^/]+"]),
        ("file", "/v2/{shelf}/{owner}/{path}", &["shelves/[^/]+", r"^(users|teams)\/\d+$", ".+"]),
        ("inline", "/v3/{name=rooms/*}/doors", &[]),
    ])
}

/// The operation and its parameters, or the status of the rejection.
fn outcome(contract: &CompiledContract, target: &str) -> String {
    let request = request(&format!("GET {target}"), &[]);
    let found = contract.find("", &request).and_then(|call| {
        let call = call.expect("a call");
        call.check_parameters(&request, &[], |_| false)?;
        Ok(format!("{} {}", call.operation.id, call.path_parameters.join(" ")))
    });
    found.unwrap_or_else(|rejection| rejection.status().as_str().to_owned())
}

#[test]
fn the_pattern_of_a_resource_name_selects_the_operation() {
    let contract = compile(&library().to_string());
    for (target, expected) in [
        ("/v1/shelves/1", "shelf shelves/1"),
        ("/v1/shelves/mine", "mine shelves/mine"),
        ("/v1/shelves/1:export", "export shelves/1"),
        ("/v1/shelves/1/books", "books shelves/1"),
        ("/v1/shelves/1/books/books", "book shelves/1/books/books"),
        ("/v1/operations", "operations operations"),
        ("/v1/operations/a/b", "operation operations/a/b"),
        ("/v2/shelves/1/teams/2/a/b", "file shelves/1 teams/2 a/b"),
        ("/v2/shelves/1/teams/x/a/b", "400"),
        ("/v3/rooms/1/doors", "inline rooms/1"),
        ("/v1/shelves/1/undocumented", "404"),
        ("/v1/bookshelves/1", "404"),
    ] {
        assert_eq!(outcome(&contract, target), expected, "{target}");
    }
}

#[test]
fn a_resource_name_with_encoded_slashes_selects_the_same_operation() {
    let contract = compile(&library().to_string());
    for (target, expected) in [
        ("/v1/shelves%2F1/books", "books shelves/1"),
        ("/v1/shelves%2Fmine", "mine shelves/mine"),
        ("/v1/shelves%2F1:export", "export shelves/1"),
        ("/v1/shelves%2F1%2Fbooks%2F2", "book shelves/1/books/2"),
        ("/v1/operations%2Fa%2Fb", "operation operations/a/b"),
        ("/v1/shelves%2F1%2Fundocumented", "404"),
        // A shelf as it is sent, but a book to a server that decodes first.
        ("/v1/shelves/1%2Fbooks%2F2", "400"),
    ] {
        assert_eq!(outcome(&contract, target), expected, "{target}");
    }
}

/// A document that grpc-gateway has not written.
fn repository() -> CompiledContract {
    let mut document = document(&[
        ("branch", "/git/{name}", &["^refs/heads"]),
        ("main", "/git/{name_1}", &["^refs/heads/main$"]),
        ("project", "/projects/{id}", &["[a-z]+/[a-z]+"]),
    ]);
    document["definitions"] = json!({});
    compile(&document.to_string())
}

#[test]
fn a_value_can_be_longer_than_its_unanchored_pattern() {
    let contract = repository();
    for (target, expected) in [
        ("/git/refs%2Fheads%2Ffix", "branch refs/heads/fix"),
        ("/git/refs%2Fheads%2Fmain", "main refs/heads/main"),
        ("/git/x%2Frefs%2Fheads", "400"),
        ("/git/refs%2Ftags%2Fv1", "404"),
        ("/git/refs/heads/fix", "404"),
        ("/projects/a%2Fb%2Fc", "project a/b/c"),
        ("/projects/a/b", "project a/b"),
    ] {
        assert_eq!(outcome(&contract, target), expected, "{target}");
    }
}

#[test]
fn multi_segment_applies_to_a_parameter_with_an_unanchored_pattern() {
    let contract = repository();
    let tree = path_tree(contract.operations(), |_| Some(0));

    let call = contract.find_in(&tree, "", &request("GET /git/refs/heads/fix", &[])).ok().flatten();

    assert_eq!(call.expect("a call").path_parameters, ["refs/heads/fix"]);
}

#[test]
fn the_schema_decides_between_unanchored_patterns() {
    let mut document =
        document(&[("branch", "/git/{name}", &["^refs/heads"]), ("tag", "/git/{name_1}", &["^refs/tags"])]);
    document["definitions"] = json!({});
    let contract = compile(&document.to_string());

    assert_eq!(outcome(&contract, "/git/refs%2Ftags%2Fheads-up"), "tag refs/tags/heads-up");
    assert_eq!(outcome(&contract, "/git/refs%2Fheads%2Ftags"), "branch refs/heads/tags");
}

#[test]
fn an_unanchored_pattern_does_not_span_a_variant_of_a_protected_path() {
    let mut document = document(&[
        ("branch", "/git/{name}", &["^refs/Heads"]),
        ("keys", "/git/{name}/keys", &["^refs/Heads"]),
    ]);
    document["definitions"] = json!({});
    document["securityDefinitions"] = json!({"login": {"type": "basic"}});
    document["paths"]["/git/{name}/keys"]["get"]["security"] = json!([{"login": []}]);
    let contract = compile(&document.to_string());
    let tree = path_tree(contract.operations(), |_| Some(0));

    for (end, expected) in [("Fix", Some("branch")), ("keys", Some("keys")), ("Keys", None), ("keys/", None)]
    {
        let request = request(&format!("GET /git/refs/Heads/a/{end}"), &[]);
        let call = contract.find_in(&tree, "", &request).ok().flatten();

        assert_eq!(call.map(|call| &*call.operation.id), expected, "{end}");
    }
}

#[test]
fn a_pattern_that_requires_no_slash_matches_one_segment() {
    for pattern in [".+", "[^/]+", "[a-z/]+", "a/?b", "a/b|ab", "(a/)?a?b"] {
        let mut document = document(&[("get", "/{id}", &[pattern])]);
        document["definitions"] = json!({});
        let contract = compile(&document.to_string());
        assert_eq!([outcome(&contract, "/ab"), outcome(&contract, "/a/b")], ["get ab", "404"], "{pattern}");
    }
}
