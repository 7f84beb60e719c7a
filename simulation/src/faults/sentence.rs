//! The syntax of faults, such as `at 31.250s power-cut holder, torn, for 3s`. Parsing and printing
//! round-trip; commas are optional.
//!
//! This file has the vocabulary and the help text, which the parser and the printer share.

mod parse;
mod print;

use crate::faults::kind::{
    CaFault, LostPages, MOMENTARY, NAMES, NonVoterFault, ProviderFault, Unsynced, UpstreamFault,
};
use crate::faults::panic_points;
use crate::machine::addresses::NODES_MAX;
use crate::plan::duration;

const UNSYNCED: [(&str, Unsynced); 3] =
    [("lost", Unsynced::Lost), ("kept", Unsynced::Kept), ("torn", Unsynced::Torn)];

const LOST_PAGES: [(&str, LostPages); 2] = [("dropped", LostPages::Dropped), ("cached", LostPages::Cached)];

const UPSTREAM_FAULTS: [(&str, UpstreamFault); 13] = [
    ("refuses", UpstreamFault::Refuses),
    ("resets", UpstreamFault::Resets),
    ("hangs", UpstreamFault::Hangs),
    ("crawls", UpstreamFault::Crawls),
    ("trickles", UpstreamFault::Trickles),
    ("garbage", UpstreamFault::Garbage),
    ("fails", UpstreamFault::Fails),
    ("wavers", UpstreamFault::Wavers),
    ("closes", UpstreamFault::Closes),
    ("truncates", UpstreamFault::Truncates),
    ("doubles", UpstreamFault::Doubles),
    ("interim", UpstreamFault::Interim),
    ("switches", UpstreamFault::Switches),
];

const PROVIDER_FAULTS: [(&str, ProviderFault); 5] = [
    ("refuses", ProviderFault::Refuses),
    ("hangs", ProviderFault::Hangs),
    ("fails", ProviderFault::Fails),
    ("garbage", ProviderFault::Garbage),
    ("forgets", ProviderFault::Forgets),
];

pub(super) const CA_FAULTS: [(&str, CaFault); 6] = [
    ("fails", CaFault::Fails),
    ("limits", CaFault::Limits),
    ("rejects", CaFault::Rejects),
    ("resets", CaFault::Resets),
    ("crawls", CaFault::Crawls),
    ("deactivates", CaFault::Deactivates),
];

const IS_ADDED: [(&str, bool); 2] = [("added", true), ("removed", false)];

const NON_VOTER_FAULTS: [(&str, NonVoterFault); 4] = [
    ("killed", NonVoterFault::Killed),
    ("lost", NonVoterFault::Lost),
    ("paused", NonVoterFault::Paused),
    ("isolated", NonVoterFault::Isolated),
];

/// The words between a kind's name and its duration.
pub(super) fn usage(name: &str) -> &'static str {
    match name {
        "power-cut" => "NODE, lost|kept|torn,",
        "cut-commit" => "NODE after COUNT operations, lost|kept|torn,",
        "cut-join" => "after COUNT operations, lost|kept|torn",
        "all-power" => "lost|kept|torn",
        "part" | "black-hole" | "reset" => "node-N node-N",
        "slow" => "node-N node-N by TIME",
        "narrow" => "node-N node-N to SIZE/s",
        "packet-loss" => "node-N node-N of COUNT%",
        "disk-error" => "NODE after COUNT operations[, pages dropped|cached,]",
        "panic" => "NODE in POINT",
        "slow-disk" | "slow-snapshot" => "NODE by TIME",
        "clock-rate" | "clock-runaway" => "NODE by +/-COUNTppm",
        "wall-jump" => "NODE by +/-TIME",
        "upstream" => {
            "NAME refuses|resets|hangs|crawls|slow by TIME|trickles|garbage|fails|fails COUNT%|wavers|\
             closes|truncates|doubles|interim|switches"
        }
        "hot-key" | "key-flood" | "hang-ups" | "long-bodies" | "slowloris" | "non-member" | "revoke" => {
            "every TIME"
        }
        "crash-loop" => "NODE COUNT times within TIME, lost|kept|torn,",
        "trial" | "canary" => "of TIME (1s to 10s)",
        "quota-grant" => "QUOTA TENANT COUNT",
        "quota-reset" | "quota-void" => "QUOTA TENANT",
        "tenant" => {
            "TENANT plan PLAN|schedule PLAN|unschedule|limit QUOTA COUNT|anchor DATE|close-period|\
             subscribe PLAN|suspend|resume"
        }
        "scale" => "to COUNT (0 to 25)",
        "non-voters" => "COUNT killed|lost|paused|isolated",
        "ca" => "fails|limits|rejects|resets|crawls|deactivates",
        "certificate" => "NUMBER added|removed",
        "provider" => "refuses|hangs|fails|garbage|forgets",
        "rolling-restart" | "new-key" | "revision" | "rollout" | "join" => "",
        _ => "NODE",
    }
}

/// The syntax of a kind, with placeholders in upper case.
fn pattern(name: &str) -> String {
    let lasts = if MOMENTARY.contains(&name) { "" } else { "for TIME" };
    let parts = ["at TIME", name, usage(name), lasts].into_iter().filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(" ")
}

/// The syntax of all kinds, and the meaning of the placeholders.
pub fn manual() -> String {
    let lines: Vec<String> = NAMES.iter().map(|name| format!("  {}", pattern(name))).collect();
    format!("Faults in a plan:\n{}\n{}; {}", lines.join("\n"), meanings(), meaning_of_point())
}

fn meaning_of_point() -> String {
    format!("POINT is one of {}", panic_points::ALL.map(|point| point.name).join(", "))
}

fn meanings() -> String {
    format!(
        "NODE is leader, follower, holder (the node that admitted a request most recently), \
         or node-1 to node-{NODES_MAX} (replaced by another node if it has left); \
         several may follow each other, as for a zone; TIME is {}",
        duration::RULE
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use config::reader::Expected;

    use super::super::draw::draw;
    use super::*;
    use crate::faults::Fault;

    fn error(text: &str) -> (String, String) {
        let Expected { expected: wanted, help } = text.parse::<Fault>().expect_err(text);
        (wanted, help.unwrap_or_default())
    }

    #[test]
    fn faults_round_trip() {
        let mut kinds = BTreeSet::new();
        for seed in 0..800 {
            let names = ["first".to_owned(), "second".to_owned()];
            for fault in draw(seed, 7, 60_000, &NAMES, &names) {
                assert_eq!(fault.to_string().parse(), Ok(fault.clone()), "{fault}");
                kinds.insert(fault.kind.name());
            }
        }
        kinds.extend(super::super::kind::OF_ACCOUNTS);
        kinds.extend(super::super::kind::OF_ONE_WORKLOAD);
        assert_eq!(kinds, BTreeSet::from(NAMES));
    }

    #[test]
    fn documented_syntax_round_trips() {
        for text in [
            "at 10s isolate leader for 5s",
            "at 20s pause node-2 for 8s",
            "at 31.250s power-cut holder, torn, for 3s",
            "at 40s slow node-1 node-3 by 500ms for 10s",
            "at 1s all-power, lost, for 72ms",
            "at 0s cut-commit follower after 12 operations, kept, for 2s",
            "at 5s narrow node-1 node-2 to 16KiB/s for 1s",
            "at 5s packet-loss node-1 node-2 of 20% for 1s",
            "at 5s clock-rate node-1 by -300ppm",
            "at 5s wall-jump leader by -3600.001s",
            "at 5s upstream orders-db hangs for 4s",
            "at 5s upstream shop slow by 2.500s for 4s",
            "at 5s upstream shop/2 fails 30% for 4s",
            "at 5s provider forgets for 4s",
            "at 5s new-key",
            "at 5s disk-hang node-2 for 20s",
            "at 5s ca limits for 4s",
            "at 5s certificate 2 removed",
            "at 5s rollout",
            "at 5s quota-grant monthly acme 25",
            "at 5s quota-reset monthly acme",
            "at 5s quota-void monthly acme",
            "at 5s tenant acme schedule free",
            "at 5s tenant acme limit monthly 0",
            "at 5s tenant acme anchor 2026-01-31T14:30Z",
            "at 5s account-panic holder",
            "at 5s panic leader in view-lease",
            "at 5s disk-error node-2 after 3 operations for 1s",
            "at 5s disk-error node-2 after 3 operations, pages cached, for 1s",
            "at 5s scale to 25",
            "at 5s non-voters 3 isolated for 22s",
            "at 5s rolling-restart for 9s",
            "at 5s upgrade follower",
            "at 5s revision",
            "at 5s trial of 2.500s",
            "at 5s canary of 10s",
            "at 5s cut-join after 12 operations, torn",
            "at 5s clock-runaway follower by +50000ppm",
            "at 5s crash-loop node-2 3 times within 400ms, torn, for 6s",
        ] {
            assert_eq!(text.parse::<Fault>().map(|fault| fault.to_string()), Ok(text.to_owned()));
        }

        let loose = "at 2m  power-cut leader kept for 1h".parse::<Fault>().map(|it| it.to_string());
        assert_eq!(loose, Ok("at 120s power-cut leader, kept, for 3600s".to_owned()));
    }

    #[test]
    fn a_syntax_error_shows_the_expected_form() {
        assert_eq!(error("at 1s isolat leader for 1s").1, "did you mean `isolate`?");
        assert!(error("isolate leader").0.starts_with("`at TIME KIND …`"));
        assert_eq!(error("at 1s isolate leader").0, "`at TIME isolate NODE for TIME`");
        assert_eq!(error("at 1s isolate node-9 for 1s").0, "`at TIME isolate NODE for TIME`");
        assert_eq!(error("at 1s revision for 1s").0, "`at TIME revision`");
        assert_eq!(error("at 1s trial of 1m").0, "`at TIME trial of TIME (1s to 10s)`");
        assert_eq!(
            error("at 1s slow node-1 node-2 by 5 for 1s").0,
            "`at TIME slow node-N node-N by TIME for TIME`"
        );
        for mode in ["fails 0%", "fails 101%", "hangs 5%", "slow", "slow by 0s"] {
            assert!(error(&format!("at 1s upstream shop {mode} for 1s")).0.contains("fails COUNT%"));
        }
        assert!(error("at 1s panic leader in quota").1.contains("listener, quotas, routes"));
        assert!(error("at 1s kill leader for 1s for 2s").1.contains("node-1 to node-7"));
    }
}
