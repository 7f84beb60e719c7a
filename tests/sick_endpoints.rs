//! Endpoints that are sick in different ways, beside one that is well: their clients notice nothing, and they are left alone.

use crate::support::service::{Does, Service};
use crate::support::{self, Cluster, request};

fn good() -> Does {
    Does::Answers("200 OK", String::new())
}

fn bad() -> Does {
    Does::Answers("500 Sorry", String::new())
}

#[test]
fn clients_notice_nothing_of_sick_endpoints() {
    support::in_calm(|| {
        let half = |number: usize| if number.is_multiple_of(2) { good() } else { bad() };
        let sicknesses: [fn(usize) -> Does; 4] = [|_| bad(), |_| Does::HangsUp, |_| Does::SaysNothing, half];
        for does in sicknesses {
            let (well, other) = (Service::start(|_, _| good()), Service::start(|_, _| good()));
            let sick = Service::start(move |number, _| does(number));
            let endpoints = [&well, &other, &sick].map(|it| format!("\"http://{}\"", it.address)).join(", ");
            let cluster = Cluster::start(
                1,
                &format!(
                    "upstreams: {{shop: {{endpoints: [{endpoints}], response_timeout: 200ms}}}}\n\
                 routes: [{{name: shop, match: {{path: /}}, upstream: shop, access: public}}]\n"
                ),
            );
            let node = &cluster.nodes[0];
            let ask = |count: usize| {
                for _ in 0..count {
                    let answer = request(node.http, "GET", "/", &[], "").expect("the node runs");
                    assert_eq!(answer.status, 200, "{answer:?}");
                }
            };
            let down = format!("quorumgate_endpoint_up{{upstream=\"shop\",endpoint=\"{}\"}} 0", sick.address);
            cluster.wait(0, "/metrics", "the sick endpoint is left alone", |answer| {
                ask(20);
                answer.body.contains(&down)
            });
            // then it gets no more for a while
            let before = sick.requests();
            ask(50);
            assert!(sick.requests() <= before + 1, "{before} before, {} now", sick.requests());
        }
    });
}
