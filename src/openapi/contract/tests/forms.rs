use super::*;

const URLENCODED: &str = "application/x-www-form-urlencoded";
const MULTIPART: &str = "multipart/form-data; boundary=\"b;1\"";
const CONTENT: &str = "{'*/*': {encoding: {ids: {explode: false}, page: {style: form}}, \
    schema: {additionalProperties: false, properties: {
    count: {type: integer, maximum: 100},
    zip: {type: string, maxLength: 5},
    limit: {anyOf: [{type: integer}, {type: string, enum: ['']}]},
    due: {type: [integer, 'null']},
    either: {anyOf: [{type: integer, minimum: 10}, {type: string, maxLength: 1}]},
    or: {anyOf: [{type: integer, minimum: 10}, {type: string, maxLength: 1}]},
    a.b: {type: boolean},
    ids: {type: array, items: {type: integer}},
    tags: {type: array, maxItems: 2, items: {type: string}},
    page: {properties: {size: {type: integer}}},
    photo: {type: string, format: binary, maxLength: 4},
    metadata: {type: object, additionalProperties: {type: string}},
    items: {type: array, items: {type: object, required: [price], properties: {price: {type: integer}, \
        name: {type: string}}}}}}}}";

/// Each of `parts` is the parameters of a `Content-Disposition`, and the content.
fn multipart<'p>(parts: impl IntoIterator<Item = (String, &'p [u8])>) -> Vec<u8> {
    let parts = parts.into_iter().flat_map(|(parameters, content)| {
        [
            format!("--b;1\r\nContent-Disposition: form-data; {parameters}\r\n\r\n").as_bytes(),
            content,
            b"\r\n",
        ]
        .concat()
    });
    parts.chain(*b"--b;1--\r\n").collect()
}

#[test]
fn both_kinds_of_form_are_read_by_the_types_of_their_schema() {
    let contract = with_content(CONTENT);

    for (form, expected) in [
        ("", ""),
        ("count=9&zip=01234&limit=&due=&a.b=true&tags=1&ids=1,2&size=3", ""),
        ("either=1&or=10&limit=5", ""),
        ("items[0][price]=1&items[1].price=2&items[10]price=3&metadata[0]=1&metadata[a.b]=c", ""),
        ("items[][price]=1&items[][name]=a&items[][price]=2&tags[]=a", ""),
        (r#"items=[{"price":1}]&metadata={"a":"b"}&tags=[draft]"#, ""),
        (r#"items={"price":1}"#, ""),
        ("count=101", "/count is greater"),
        ("count=1&count=101", "/count is not of type"),
        ("count[a]=1", "/count is not of type"),
        ("count=1&count[a]=101", "/count has both"),
        ("[count]=101", "/count must not have its name in brackets"),
        ("ids=1,x", "/ids/1 is not of type"),
        ("size=x", "/page/size is not of type"),
        ("tags=a&tags[]=b&tags=c", "/tags has more"),
        ("items[0][price]=1&items[1][name]=a", "/items/1/price is required"),
        (r#"items=[{"price":"1"}]"#, "/items/0/price is not of type"),
        ("other=1", "/other is not allowed"),
        (&format!("items{}=1", "[0]".repeat(10_000)), "is nested too deeply"),
        (&format!("ids={}", ",".repeat(40_000)), "has too many fields"),
    ] {
        let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
        let parts = multipart(pairs.map(|(name, value)| (format!("name=\"{name}\""), value.as_bytes())));
        for (media_type, body) in [(URLENCODED, form.as_bytes()), (MULTIPART, &parts)] {
            let found = body_error(&contract, media_type, body, &[]);
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{media_type} {form:.80}: {found}"
            );
        }
    }
}

#[test]
fn json_does_not_pass_as_a_form_of_undeclared_fields() {
    let contract = with_content("{'*/*': {schema: {properties: {count: {type: integer}}}}}");
    assert!(body_error(&contract, URLENCODED, br#" {"count": "x"}"#, &[]).contains("looks like JSON"));
}

#[test]
fn a_form_is_decoded_in_its_charset() {
    let contract = with_content(CONTENT);
    assert_eq!(body_error(&contract, URLENCODED, b"z%69p=%C3%A4+%2B12&tags%5B%5D=a", &[]), "");
    assert_eq!(body_error(&contract, URLENCODED, b"zip=%E4", &[]), "body is not valid UTF-8");
    assert_eq!(body_error(&contract, &format!("{URLENCODED}; charset=ISO-8859-1"), b"zip=%E4", &[]), "");
    assert_ne!(body_error(&contract, &format!("{URLENCODED}; charset=utf-16"), b"zip=1", &[]), "");
}

#[test]
fn a_part_cannot_hide_from_validation() {
    let contract = with_content(CONTENT);
    for (parameters, content, is_valid) in [
        (r#"name=photo; filename="a; name=b""#, &b"\xff\r\n\0"[..], true),
        ("name=photo; filename=a", b"12345", false),
        ("name=metadata; filename=blob", br#"{"a": "b"}"#, true),
        ("name=count; filename=a", b"101", false),
        ("name=zip; name=count", b"101", false),
        ("name=zip; name*=utf-8''count", b"101", false),
        ("name=tags", b"a\n--b;1\nContent-Disposition: form-data; name=count\n\n101", false),
    ] {
        let body = multipart([(parameters.to_owned(), content)]);
        assert_eq!(body_error(&contract, MULTIPART, &body, &[]).is_empty(), is_valid, "{parameters}");
        assert!(
            (0..body.len() - 2).all(|end| !body_error(&contract, MULTIPART, &body[..end], &[]).is_empty())
        );
    }
}
