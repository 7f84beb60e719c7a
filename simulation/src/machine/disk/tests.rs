use std::time::Duration;

use tokio::time::{Instant, sleep};
use world::Disk;

use super::*;

fn disk() -> SimDisk {
    SimDisk::new(Random::new(7, "disk"), (1, 4))
}

/// A store of three sectors, synced full of ones, then written full of twos.
fn half_written(disk: &SimDisk) -> DiskHandle {
    let handle = disk.attach();
    let store = handle.store(Path::new("log")).expect("opened");
    store.set_len(1536).expect("longer");
    store.write(0, &[1; 1536]).expect("written");
    store.sync_data().expect("durable");
    store.write(0, &[2; 1536]).expect("written");
    handle
}

fn content(disk: &SimDisk) -> Vec<u8> {
    let store = disk.attach().store(Path::new("log")).expect("opened");
    let mut bytes = vec![0; usize::try_from(store.len().expect("length")).expect("small")];
    store.read(0, &mut bytes).expect("read");
    bytes
}

#[test]
fn a_file_that_replaces_a_store_is_durable_and_opens_as_a_store() {
    let disk = disk();
    half_written(&disk).write(Path::new("log"), &[3; 512]).expect("replaced");

    for _ in 0..2 {
        disk.cut(Unsynced::Lost);
        assert_eq!(content(&disk), [3; 512]);
    }
}

#[test]
fn a_power_cut_loses_what_was_not_synced_keeps_it_or_tears_it() {
    let after = |unsynced| {
        let disk = disk();
        half_written(&disk);
        disk.cut(unsynced);
        content(&disk)
    };
    assert_eq!(after(Unsynced::Lost), [1; 1536]);
    assert_eq!(after(Unsynced::Kept), [2; 1536]);
    let torn = after(Unsynced::Torn);
    assert!(torn.contains(&1) && torn.contains(&2), "this seed tears it");
    assert!(torn.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])), "by sectors");
}

#[test]
fn a_process_that_is_killed_leaves_what_it_wrote_to_the_kernel() {
    let disk = disk();
    half_written(&disk);
    disk.process_ended();
    assert_eq!(content(&disk), [2; 1536]);
}

#[test]
fn a_process_whose_machine_is_off_changes_nothing_any_more() {
    let disk = disk();
    let handle = half_written(&disk);
    let late = handle.store(Path::new("log")).expect("opened");
    disk.cut(Unsynced::Lost);
    // redb does this when it is dropped
    assert!(late.write(0, &[3; 512]).is_err());
    assert!(late.sync_data().is_err());
    assert_eq!(content(&disk), [1; 1536]);
}

#[test]
fn the_power_can_be_cut_in_the_middle_of_a_commit() {
    let disk = disk();
    let handle = half_written(&disk);
    let store = handle.store(Path::new("log")).expect("opened");
    disk.cut_after(1, Unsynced::Lost);
    store.write(512, &[3; 512]).expect("the last one");
    assert!(store.sync_data().is_err());
    assert!(disk.is_cut());
    disk.cut(Unsynced::Lost);
    assert!(!disk.is_cut());
    assert_eq!(content(&disk), [1; 1536]);
    assert_eq!((disk.counts().cuts_unsynced, disk.counts().lost_writes), (1, 2));
}

#[test]
fn full_and_failing_disks_return_errors() {
    let disk = disk();
    let handle = half_written(&disk);
    disk.fill(true);
    let full = handle.write(Path::new("file"), b"x").expect_err("no room");
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    disk.fill(false);
    disk.fail_after(1, None);
    handle.write(Path::new("file"), b"x").expect("this one passes");
    assert!(handle.write(Path::new("file"), b"y").is_err());
    assert_eq!(handle.read(Path::new("file")).expect("read"), Some(b"x".to_vec()));
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_delays_only_the_syncs_that_begin_before_it_recovers() {
    for (recovers_after_ms, expected_s) in [(60_000, 5), (1_500, 2)] {
        let disk = disk();
        let handle = disk.attach();
        let store = handle.store(Path::new("log")).expect("opened");
        handle.wait_for_operations(Duration::ZERO).await;

        disk.slow_down(1_000);
        (0..5).for_each(|_| store.sync_data().expect("durable"));
        let began = Instant::now();
        let recover = async {
            sleep(Duration::from_millis(recovers_after_ms)).await;
            disk.slow_down(0);
        };
        let wait = async {
            handle.wait_for_operations(Duration::ZERO).await;
            began.elapsed()
        };

        assert_eq!(tokio::join!(wait, recover).0.as_secs(), expected_s);
    }
}

/// A store that was synced full of ones. Then the sync of the twos failed, and another sync succeeded.
fn after_failed_sync(lost: LostPages) -> SimDisk {
    let disk = disk();
    disk.fail_after(3, Some(lost));
    let store = half_written(&disk).store(Path::new("log")).expect("opened");
    assert!(store.sync_data().is_err());
    store.sync_data().expect("only one sync reports the error");
    disk
}

#[test]
fn a_failed_sync_loses_its_pages_at_once_or_at_the_next_power_cut() {
    assert_eq!(content(&after_failed_sync(LostPages::Dropped)), [1; 1536]);

    let disk = after_failed_sync(LostPages::Cached);
    disk.process_ended();
    assert_eq!(content(&disk), [2; 1536]);
    disk.cut(Unsynced::Kept);
    assert_eq!(content(&disk), [1; 1536]);
}

#[test]
fn a_write_saves_the_whole_page_that_a_failed_sync_has_left_in_the_cache() {
    let disk = after_failed_sync(LostPages::Cached);
    let store = disk.attach().store(Path::new("log")).expect("opened");
    store.write(700, &[2]).expect("written");
    store.sync_data().expect("durable");
    disk.cut(Unsynced::Lost);
    assert_eq!(content(&disk), [2; 1536]);
}
