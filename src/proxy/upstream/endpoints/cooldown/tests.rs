use super::CooldownCause::{Abandoned, Account, Error, RateLimit, Timeout};
use super::*;

const COOLDOWN_S: u64 = 30;
const TENANTS: [&str; 3] = ["acme", "globex", "initech"];

/// The cooldowns of the model `a`, and a clock.
#[derive(Default)]
struct Fixture {
    cooldowns: Cooldowns,
    now: BootNs,
}

impl Fixture {
    fn wait(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
    }

    fn send(&self, tenant: &str) -> SentCall {
        let owner = Owner::Client(tenant.into());
        let call = SentCall { model: "a".into(), owner, is_stream: false, sent_at: self.now };
        self.cooldowns.on_send(&call);
        call
    }

    fn finish(&self, call: &SentCall, failure: Option<CooldownCause>) {
        if let Some(cause) = failure {
            self.cooldowns.on_failure(call, cause, Duration::from_secs(COOLDOWN_S), self.now);
        } else {
            self.cooldowns.on_success(call, self.now);
        }
        self.cooldowns.on_end(call);
    }

    fn call(&mut self, tenant: &str, seconds: u64, failure: Option<CooldownCause>) {
        let call = self.send(tenant);
        self.wait(seconds);
        self.finish(&call, failure);
    }

    fn of(&self, model: &str, tenant: &str) -> Cooldown {
        self.cooldowns.of(model, &Owner::Client(tenant.into()), self.now)
    }

    /// The tenants whose requests go to the fallback.
    fn moved(&self) -> Vec<&'static str> {
        TENANTS.into_iter().filter(|tenant| self.of("a", tenant) == Cooldown::ThisModel).collect()
    }

    fn reported_s(&self) -> Option<u64> {
        self.cooldowns.durations(self.now).first().map(|(_, duration)| duration.as_secs())
    }
}

#[test]
fn failures_between_successes_move_no_tenant() {
    let mut fixture = Fixture::default();
    for (number, failure) in [Some(Error), Some(Timeout), None].into_iter().cycle().take(30).enumerate() {
        fixture.call(TENANTS[number / 2 % 3], 1, failure);
        assert!(fixture.moved().is_empty(), "request {number}");
    }
}

#[test]
fn one_tenant_moves_only_itself_even_if_another_has_a_single_failure() {
    for (cause, threshold) in [(Error, 3), (Timeout, 3), (Abandoned, 2)] {
        let mut fixture = Fixture::default();
        for count in 1..=10 {
            fixture.call("acme", 1, Some(cause));
            assert_eq!(fixture.moved().len(), usize::from(count >= threshold), "{cause:?} {count}");
        }

        fixture.call("globex", 1, Some(cause));
        assert_eq!(fixture.moved(), ["acme"]);
        fixture.call("globex", 1, Some(cause));
        assert_eq!(fixture.moved(), TENANTS);
    }
}

#[test]
fn one_failure_renews_a_cooldown_and_it_is_reported_until_a_success() {
    let mut fixture = Fixture::default();
    for tenant in TENANTS {
        assert_eq!(fixture.reported_s(), None);
        fixture.call(tenant, 0, Some(Error));
    }

    for round in 1..=5 {
        assert_eq!(fixture.moved(), TENANTS);
        fixture.wait(COOLDOWN_S);
        assert!(fixture.moved().is_empty());
        assert_eq!(fixture.reported_s(), Some(round * COOLDOWN_S));
        fixture.call("another", 0, Some(Error));
    }

    fixture.call("acme", 1, None);
    assert!(fixture.moved().is_empty());
    assert_eq!(fixture.reported_s(), None);
}

#[test]
fn a_cooldown_without_further_requests_does_not_become_a_long_one() {
    let mut fixture = Fixture::default();
    fixture.call("acme", 1, Some(Account));
    fixture.wait(200);
    assert_eq!(fixture.reported_s(), Some(COOLDOWN_S));
    fixture.wait(200);
    assert_eq!(fixture.reported_s(), None);

    fixture.call("acme", 1, Some(Account));
    assert_eq!(fixture.reported_s(), Some(0));
}

#[test]
fn failures_are_forgotten_after_an_hour_without_requests() {
    let mut fixture = Fixture::default();
    for tenant in TENANTS {
        fixture.wait(RETENTION.as_secs());
        fixture.call(tenant, 1, Some(Error));
    }
    assert!(fixture.moved().is_empty());
}

#[test]
fn a_disconnect_counts_only_after_twice_the_usual_time() {
    for (usual_s, waited_s, moved) in [(0, 0, 0), (5, 9, 0), (5, 10, 3), (500, 30, 3)] {
        let mut fixture = Fixture::default();
        fixture.call("acme", usual_s, None);
        for tenant in TENANTS {
            fixture.call(tenant, waited_s, Some(Abandoned));
        }
        assert_eq!(fixture.moved().len(), moved, "{usual_s} {waited_s}");
    }
}

#[test]
fn a_model_that_has_served_others_meanwhile_does_not_hang() {
    for cause in [Timeout, Abandoned] {
        let mut fixture = Fixture::default();
        let stuck = TENANTS.map(|tenant| fixture.send(tenant));
        fixture.call("acme", 1, None);
        fixture.wait(600);

        stuck.iter().for_each(|call| fixture.finish(call, Some(cause)));
        assert!(fixture.moved().is_empty());
    }
}

#[test]
fn one_request_at_a_time_tries_a_model_that_hangs() {
    let mut fixture = Fixture::default();
    for tenant in TENANTS {
        fixture.call(tenant, 1, Some(Timeout));
    }
    fixture.wait(COOLDOWN_S);

    let probe = fixture.send("acme");
    fixture.wait(100);
    assert_eq!(fixture.moved(), TENANTS);

    // It is cancelled, so the next request takes its place.
    fixture.cooldowns.on_end(&probe);
    assert!(fixture.moved().is_empty());
    fixture.send("globex");
    assert_eq!(fixture.moved(), TENANTS);
}

#[test]
fn a_retry_after_applies_at_once_and_is_not_shortened() {
    let mut fixture = Fixture::default();
    let earlier = fixture.send("globex");
    fixture.call("acme", 0, Some(RateLimit));
    fixture.cooldowns.on_failure(&earlier, RateLimit, Duration::from_secs(1), fixture.now);

    fixture.call("acme", COOLDOWN_S - 1, None);
    let expected = [Cooldown::ThisModel, Cooldown::OtherModel];
    assert_eq!(["a", "b"].map(|model| fixture.of(model, "initech")), expected);
    fixture.wait(1);
    assert_eq!(["a", "b"].map(|model| fixture.of(model, "initech")), [Cooldown::None; 2]);
}
