//! Outlier detection: endpoints that fail in different ways are ejected, and clients see no errors.

use crate::support::{self, Behavior, Cluster, Upstream, assert_timing, request};

fn good() -> Behavior {
    Behavior::Respond("200 OK", String::new())
}

fn bad() -> Behavior {
    Behavior::Respond("500 Sorry", String::new())
}

#[test]
fn clients_see_no_errors_from_a_failing_endpoint() {
    support::retry_on_stall(|| {
        let half = |number: usize| if number.is_multiple_of(2) { good() } else { bad() };
        let sicknesses: [fn(usize) -> Behavior; 4] =
            [|_| bad(), |_| Behavior::Close, |_| Behavior::Hang, half];
        for does in sicknesses {
            // given one failing endpoint of three
            let (healthy, other) = (Upstream::scripted(|_, _| good()), Upstream::scripted(|_, _| good()));
            let failing = Upstream::scripted(move |number, _| does(number));
            let endpoints =
                [&healthy, &other, &failing].map(|it| format!("\"http://{}\"", it.address)).join(", ");
            // A stall would make the healthy endpoints miss a short timeout too.
            let timeout = if matches!(does(0), Behavior::Hang) { "1s" } else { "60s" };
            let cluster = Cluster::start(
                1,
                &format!(
                    "upstreams: {{shop: {{endpoints: [{endpoints}], response_timeout: {timeout}}}}}\n\
                 routes: [{{name: shop, match: {{path: /}}, upstream: shop, access: public}}]\n"
                ),
            );

            // when requests arrive until it is ejected
            let node = &cluster.nodes[0];
            let ask = |count: usize| {
                for _ in 0..count {
                    let answer = request(node.http, "GET", "/", &[], "").expect("the node runs");
                    assert_timing!(answer.status != 504, "the retry timed out too: {answer:?}");
                    assert_eq!(answer.status, 200, "{answer:?}");
                }
            };
            let down =
                format!("quorumgate_endpoint_up{{upstream=\"shop\",endpoint=\"{}\"}} 0", failing.address);
            cluster.wait(0, "/metrics", "the failing endpoint is ejected", |answer| {
                ask(20);
                answer.body.contains(&down)
            });

            // then it gets no more requests for a while
            let before = failing.served();
            ask(50);
            // (The ejection can expire during a stall.)
            assert_timing!(failing.served() <= before + 1, "{before} before, {} now", failing.served());
        }
    });
}
