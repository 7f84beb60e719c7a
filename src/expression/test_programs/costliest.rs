//! Times expressions that use up the work limit, each with another operation. Fails if one of them takes
//! 10 ms on the largest body that a worker evaluates itself. Needs an optimized build.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use quorumgate_expression::testing::Sample;
use quorumgate_expression::{Evaluator, Expression, INLINE_BODY_BYTES_MAX, Json, Purpose};
use serde_json::json;

const EXPRESSIONS_PER_ROUTE: usize = 16;

/// Each is false or fails. `j` is the body, `s` a long string in it, and `i` a number.
const OPERATIONS: &[&str] = &[
    "i < 0",
    "i + i < 0.5",
    "i + 'a' == ''",
    "2 in j.list",
    "j.list[size(j.list) - 1] == 2",
    "j.list + j.list == []",
    "j.list != j.list",
    "j.map != j.map",
    "size(j.map) == 0",
    "'ΩΩΩΩ' in j.map",
    "{i: i, 'a': [i]} == {}",
    "math.least(j.list) == 2",
    "s + s == ''",
    "size(s) == 0",
    "s.contains('aaaaaaaaaaaaaaaaaaaaaaaaaaaaabaa')",
    "s.indexOf('aab') == 0",
    "s.lastIndexOf(s.substring(0, 500) + 'b') == 0",
    "s.split('') == []",
    "s.split('a', 500).join(s) == ''",
    "['a', 'b', s].join(',') == ''",
    "s.reverse() == ''",
    "s.substring(1) == ''",
    "s.lowerAscii() == ''",
    "s.matches('a[ab]{6}c')",
    "j.bits.matches('1[01]{900}c')",
    "j.bits.matches('[01]*1(0?1?){200}1[01]{20}c')",
    "double(j.digits) == 1.0",
    "string(j.double) == ''",
    "int('a' + string(i)) == 0",
    "ip('' + ':').isLoopback()",
    "string(ip(request.address)) == ''",
    "request.address == ''",
    "'b' in caller.claims.roles",
];

fn body(bytes: usize) -> String {
    let map: serde_json::Map<_, _> = (0..bytes / 80).map(|index| (format!("ωωω{index}"), json!(0))).collect();
    // Halfway between two doubles, so that all digits are needed to round it.
    let digits = format!(
        "2.4703282292062327208828439643411068618252990130716238221279284125033775{}e-324",
        "3".repeat(700)
    );
    let mut body =
        json!({"list": vec![1; bytes / 6], "map": map, "digits": digits, "double": 5.0e-310, "text": ""});
    body["bits"] = (0..bytes / 64).map(|number| format!("{number:b}")).collect::<String>().into();
    body["text"] = "a".repeat(bytes - body.to_string().len()).into();
    body.to_string()
}

/// Parsing and evaluation. The fastest of several runs is the one that other processes disturbed least.
fn time(expression: &Expression, body: &str, runs: usize) -> Duration {
    let mut sample = Sample::new(json!({
        "request": {"address": "2001:db8:1:2:3:4:5:6"},
        "caller": {"claims": {"roles": vec!["a"; 500]}},
    }));
    let run = |_| {
        let start = Instant::now();
        sample.body = Some(Json::parse(body.as_bytes()).expect("valid JSON"));
        let mut evaluator = Evaluator::new(&sample);
        let results: Vec<_> = (0..EXPRESSIONS_PER_ROUTE).map(|_| evaluator.condition(expression)).collect();
        let elapsed = start.elapsed();
        assert!(matches!(results.last(), Some(Err(error)) if error.to_string().contains("work limit")));
        elapsed
    };
    (0..runs).map(run).min().unwrap_or_default()
}

fn main() -> io::Result<()> {
    let small = body(INLINE_BODY_BYTES_MAX);
    let large = body(1 << 20);
    let mut slowest = Duration::ZERO;
    writeln!(io::stdout(), "{:>10} {:>10}", "16 KiB", "1 MiB")?;

    for operation in OPERATIONS {
        let copies = if operation.contains("matches") { 2 } else { 1_900 / (operation.len() + 2) };
        let condition = vec![*operation; copies].join("||");
        let source = format!("[request.json].all(j, [j.text].all(s, j.list.exists(i, {condition})))");
        let expression = Expression::compile(&source, Purpose::Condition).expect(operation);

        let on_worker = time(&expression, &small, 20);
        let off_worker = time(&expression, &large, 3);
        writeln!(io::stdout(), "{on_worker:>10.1?} {off_worker:>10.1?}  {operation}")?;
        slowest = slowest.max(on_worker);
    }

    assert!(slowest < Duration::from_millis(10), "a worker was busy for {slowest:?}");
    Ok(())
}
