use super::*;

#[test]
fn each_deviation_needs_its_own_tolerance_which_the_rejection_names() {
    let contract = with_content(
        "{'*/*': {schema: {required: [id], properties: {id: {type: integer, readOnly: true}, \
         active: {type: boolean},
          at: {format: date-time}, opens: {format: time}, lasts: {format: duration}}}}}",
    );
    let without_body = compile("{openapi: 3.1.0, paths: {/: {post: {}}}}");
    let cases = [
        (&contract, "id=7", "id=x"),
        (&contract, "active=True active=False active=1 active=0", "active=2 active=maybe"),
        (
            &contract,
            "at=2031-05-06T07:08:09.5 at=2031-05-06+07:08-0100 opens=09:30:00 lasts=PT1.5S lasts=-P1DT1H5S",
            "at=2031-02-30T07:08:09 at=2031-05-06 opens=25:00 lasts=P lasts=P1DT lasts=PT1S1H",
        ),
        (&without_body, "{} {\n}", "[] {\"a\":1}"),
    ];
    let all = Tolerance::ALL.map(|(_, tolerance)| tolerance);

    for ((name, own), (contract, tolerable, invalid)) in Tolerance::ALL.into_iter().zip(cases) {
        let error = |body: &str, tolerated: &[Tolerance]| {
            body_error(contract, "application/x-www-form-urlencoded", body.as_bytes(), tolerated)
        };
        let others = Vec::from_iter(all.into_iter().filter(|other| *other != own));

        for body in tolerable.split(' ') {
            assert_eq!(error(body, &[own]), "", "{body}");
            assert!(error(body, &others).contains(&format!("tolerate: [{name}]")), "{body}");
        }
        for body in invalid.split(' ') {
            assert!(!error(body, &all).is_empty() && !error(body, &[]).contains("tolerate"), "{body}");
        }
    }
}

#[test]
fn a_tolerance_never_rejects_a_valid_body() {
    let contract = with_content("{application/json: {schema: {oneOf: [{format: time}, {const: '09:30'}]}}}");
    assert_eq!(body_error(&contract, "application/json", b"\"09:30\"", &[Tolerance::Iso8601]), "");
}
