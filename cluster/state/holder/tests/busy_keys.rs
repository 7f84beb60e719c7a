//! What the usage of many busy keys costs in the log, and how soon it is booked.

use super::rig::{Call, Rig};

/// More than fit into one report.
const TENANTS: u64 = 600;

/// Each tenant sends 10 requests per second, at random times.
fn send_for(rig: &mut Rig, seconds: u64) {
    for _ in 0..1_000 * seconds {
        for _ in 0..TENANTS / 100 {
            let tenant = format!("t{}", rig.rng.below(TENANTS));
            rig.call(0, Call::new(&tenant, "q"));
        }
        rig.run(1);
    }
}

#[test]
fn a_busy_key_is_reported_about_once_per_second() {
    for limit in ["10000", "10000000", "unlimited"] {
        let mut rig = Rig::new(0, 1, &format!("q: {{key: tenant, limit: {limit}, period: month}}"));
        send_for(&mut rig, 5);
        rig.items = 0;
        rig.entries = 0;
        rig.waited = 0;

        send_for(&mut rig, 4);

        assert!(rig.items as u64 <= 4 * TENANTS * 3 / 2, "{limit}: {} items", rig.items);
        assert!(rig.entries <= 4 * 10, "{limit}: {} entries", rig.entries);
        assert_eq!(rig.waited, 0, "{limit}");

        rig.run(1_050);
        let billed: u64 = rig.ledger.accounts().usage(None).map(|row| row.used).sum();
        assert_eq!(billed, 9 * 10 * TENANTS, "{limit}");
    }
}
