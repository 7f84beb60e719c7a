//! Property tests of the comparison of contracts against the validator. The seed is fixed, and
//! `CONTRACT_SEED` selects another.

mod generator;

use auth::Identity;
use config::contract::Impact;
use state::keyring::KeyHash;

use self::generator::{Generator, KEYWORDS, reference, schemas};
use super::*;
use crate::contract::security::{Presented, SecurityPolicy};
use crate::diff::{self};

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

fn generator() -> Generator {
    Generator(std::env::var("CONTRACT_SEED").map_or(1, |seed| seed.parse().expect("a number")))
}

fn document(operation: Value, components: Value) -> Value {
    json!({"openapi": "3.1.0", "paths": {"/x": {"post": operation}}, "components": components})
}

fn with_body(media_type: &str, schemas: &Value) -> Value {
    document(
        json!({"requestBody": {"content": {media_type: {"schema": reference("Root")}}}}),
        json!({"schemas": schemas}),
    )
}

fn compiled(document: &Value) -> CompiledContract {
    let mut findings = Findings::default();
    CompiledContract::compile(document, String::new(), &mut findings)
        .unwrap_or_else(|| panic!("{document}: {findings:?}"))
}

/// Whether each body is valid.
fn verdicts(document: &Value, media_type: &str, bodies: &[String]) -> Vec<bool> {
    let contract = compiled(document);
    let check = contract.operations[0].body_check(&request("POST /x", &[("content-type", media_type)]));
    let check = check.expect("it is accepted").expect("it is validated");
    bodies.iter().map(|body| check.run(&contract, body.as_bytes(), 1_000, &[]).is_ok()).collect()
}

fn changes(documents: [&Value; 2]) -> Vec<(Impact, String)> {
    let [old, new] = documents.map(|it| Api::read(it, &mut Findings::default()));
    diff::compare(&old, "", &new, "", &diff::Options::default())
        .into_iter()
        .flat_map(|it| it.changes)
        .collect()
}

/// The counterexamples of a property. The shortest ones are shown.
#[derive(Default)]
struct Failures(Vec<String>);

impl Failures {
    /// Checks the change in both directions. Returns how many of them reject one of `inputs` that was valid.
    fn check(
        &mut self,
        documents: &[Value; 2],
        inputs: &[String],
        validate: impl Fn(&Value) -> Vec<bool>,
    ) -> usize {
        let valid = documents.each_ref().map(validate);

        let mut rejections = 0;
        for [old, new] in [[0, 1], [1, 0]] {
            let Some(input) = (0..inputs.len()).find(|index| valid[old][*index] && !valid[new][*index])
            else {
                continue;
            };
            rejections += 1;

            let found = changes([&documents[old], &documents[new]]);
            let is_new_name =
                |text: &str| text.contains("is now validated") || text.contains("undeclared property");
            if !found.iter().any(|(impact, text)| *impact == Impact::Breaking || is_new_name(text)) {
                self.0.push(format!(
                    "old: {}\nnew: {}\nrejects {}: {found:?}",
                    documents[old], documents[new], inputs[input]
                ));
            }
        }
        rejections
    }

    fn assert_none(mut self) {
        self.0.sort_by_key(String::len);
        assert!(self.0.is_empty(), "{} cases:\n{}", self.0.len(), self.0[..self.0.len().min(8)].join("\n\n"));
    }
}

fn bodies(random: &mut Generator) -> Vec<String> {
    (0..80).map(|index| random.value(1 + index % 2).to_string()).collect()
}

#[test]
fn a_change_that_rejects_a_valid_body_is_never_compatible() {
    let mut random = generator();
    let mut failures = Failures::default();
    let mut uncovered: BTreeSet<&str> = KEYWORDS.split(' ').collect();
    for round in 0..600 {
        let bodies = bodies(&mut random);
        // Some keywords seldom decide, so they get more rounds.
        for keyword in Vec::from_iter(KEYWORDS.split(' ').filter(|it| round < 60 || uncovered.contains(it))) {
            let old = random.components(keyword);
            let mut new = old.clone();
            let changed = random.change(&mut new, keyword);
            if failures
                .check(&[old, new].map(|it| with_body(JSON, &it)), &bodies, |it| verdicts(it, JSON, &bodies))
                > 0
            {
                uncovered.remove(changed.as_str());
            }
        }
    }
    failures.assert_none();
    assert!(uncovered.is_empty(), "no change of these keywords rejected a value: {uncovered:?}");
}

#[test]
fn a_change_that_rejects_a_valid_form_or_query_is_never_compatible() {
    let mut random = generator();
    let mut failures = Failures::default();
    let texts = ["", "1", "7", "1.5", "true", "null", "a", "b", "1,2", "a,1"];
    let keys = ["p", "a", "p%5Ba%5D", "p%5B0%5D", "p%5B0%5D%5Ba%5D", "p=1&p"];
    let inputs = Vec::from_iter(keys.iter().flat_map(|key| texts.map(|text| format!("{key}={text}"))));
    let requests = Vec::from_iter(inputs.iter().map(|query| request(&format!("POST /x?{query}"), &[])));
    let query_verdicts = |document: &Value| {
        let contract = compiled(document);
        let call = contract.find("", &requests[0]).expect("it matches").expect("a call");
        requests.iter().map(|request| call.check_parameters(request, &[], |_| false).is_ok()).collect()
    };

    let mut rejections = 0;
    for _ in 0..400 {
        let old = random.field(2);
        let other = random.field(1);
        let new = random.pick(&[
            json!({"anyOf": [old, other]}),
            json!({"type": "array", "items": old}),
            other,
            json!({}),
        ]);

        let forms = [&old, &new]
            .map(|schema| with_body(FORM, &json!({"Root": {"type": "object", "properties": {"p": schema}}})));
        rejections += failures.check(&forms, &inputs, |form| verdicts(form, FORM, &inputs));

        let style = random.pick(&["form", "form", "deepObject"]);
        let queries = [&old, &new].map(|schema| {
            let explode = random.below(3) > 0;
            let parameter =
                json!({"name": "p", "in": "query", "style": style, "explode": explode, "schema": schema});
            document(json!({"parameters": [parameter]}), json!({}))
        });
        rejections += failures.check(&queries, &inputs, query_verdicts);
    }

    failures.assert_none();
    assert!(rejections > 400, "{rejections}");
}

#[test]
fn a_change_that_rejects_a_valid_credential_is_never_compatible() {
    let text = "{upstreams: {}, issuers: {main: {issuer: 'https://id.example', audiences: [a]}}, routes: [
        {name: r, match: {path: /}, respond: {status: 200},
         access: {issuers: [main], api_keys: true, credential_from: [authorization, {header: x-a}, \
             {header: x-b}]}}]}";
    let route = config::gateway::parse(text).expect("it is valid").value.routes.remove(0);

    let mut random = generator();
    let scopes = |random: &mut Generator| random.pick(&[&[][..], &["read"], &["read", "write"]]);
    let credential = |random: &mut Generator| {
        let source = random.below(3);
        let scopes = scopes(random).iter().map(|scope| Box::from(*scope)).collect();
        let identity = Identity {
            key: (source > 0).then_some(KeyHash([source as u8; 32])),
            scopes,
            ..Identity::default()
        };
        Presented { identity: Arc::new(identity), source: Some(source) }
    };
    let callers: Vec<Vec<Presented>> = (0..40).map(|_| random.some(3, credential)).collect();
    let names = Vec::from_iter(callers.iter().map(|caller| format!("{caller:?}")));

    let validate = |document: &Value| {
        let contract = compiled(document);
        let policy = SecurityPolicy::new(
            &contract.schemes,
            route.access.credentials().expect("it is not public"),
            &BTreeMap::new(),
        );
        callers.iter().map(|caller| policy.check(&contract.operations[0].security, caller).is_ok()).collect()
    };

    let mut failures = Failures::default();
    let mut rejections = 0;
    for _ in 0..400 {
        let documents = [(); 2].map(|()| {
            let requirement = |random: &mut Generator| -> Value {
                random.some(2, |random| (random.pick(&["token", "a", "b"]), scopes(random)))
            };
            let security: Value = if random.below(8) == 0 { json!([]) } else { random.some(3, requirement) };
            let headers = if random.below(8) == 0 { ["x-b", "x-a"] } else { ["x-a", "x-b"] };
            let [a, b] = headers.map(|name| json!({"type": "apiKey", "in": "header", "name": name}));
            let mut document = document(
                json!({"security": security}),
                json!({"securitySchemes": {"token": {"type": "oauth2"}, "a": a, "b": b}}),
            );
            document["paths"]["/y"] = json!({"get": {"security": [{"token": [], "a": [], "b": []}]}});
            document
        });
        rejections += failures.check(&documents, &names, validate);
    }

    failures.assert_none();
    assert!(rejections > 200, "{rejections}");
}

#[test]
fn annotations_and_the_order_of_branches_are_compatible() {
    let mut random = generator();
    let mut failures = Failures::default();
    for keyword in KEYWORDS.split(' ').cycle().take(1_500) {
        let old = random.components(keyword);
        let mut new = old.clone();
        for pointer in schemas(&old).iter().rev() {
            let schema = new.pointer_mut(pointer).expect("its parents are unchanged");
            schema["description"] = "New.".into();
            for keyword in ["allOf", "anyOf", "oneOf", "enum", "required", "type"] {
                schema.get_mut(keyword).and_then(Value::as_array_mut).into_iter().for_each(|it| it.reverse());
            }
        }
        let found = changes([&with_body(JSON, &old), &with_body(JSON, &new)]);
        failures.0.extend((!found.is_empty()).then(|| format!("{old}: {found:?}")));
    }
    failures.assert_none();
}

#[test]
fn a_skipped_pattern_never_causes_a_rejection() {
    let mut random = generator();
    let mut failures = Failures::default();
    let bodies = bodies(&mut random);
    let documents = KEYWORDS.split(' ').cycle().map(|it| with_body(JSON, &random.components(it)).to_string());
    for exact in documents.filter(|it| it.contains("\"^")).take(500) {
        // The look-ahead changes nothing, but the validator cannot run it.
        let texts = [exact.clone(), exact.replace("\"^", "\"^(?=)")];
        let [before, after] = texts.map(|it| verdicts(&it.parse().expect("it is JSON"), JSON, &bodies));
        let rejected = (0..bodies.len()).find(|it| before[*it] && !after[*it]);
        failures.0.extend(rejected.map(|it| format!("{exact} rejects {}", bodies[it])));
    }
    failures.assert_none();
}
