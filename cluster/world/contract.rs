//! The contract test that both the real and the simulated [`World`] must pass.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Share, ThreadError, World};

/// Checks the contract. Needs the loopback ports `base_port` and `base_port + 1`, and an empty data directory
/// `dir`. Must be awaited on a thread of that world.
///
/// # Panics
/// At the first violation.
pub async fn contract(world: &World, base_port: u16, dir: &Path) {
    clocks(world).await;
    chance(world);
    disk(world, dir);
    net(world, base_port).await;
    domains(world).await;
}

async fn clocks(world: &World) {
    let before = (world.clock.mono(), world.clock.boot(), world.clock.wall());
    world.clock.sleep(Duration::from_millis(20)).await;
    let mono = world.clock.mono();
    let boot = world.clock.boot();
    let wall = world.clock.wall();
    // Clock rates may differ slightly, as real ones do.
    assert!(mono.since(before.0) >= 15_000_000, "mono moved by {} ns in 20 ms", mono.since(before.0));
    assert!(boot.since(before.1) >= 15_000_000, "boot moved by {} ns in 20 ms", boot.since(before.1));
    assert!(wall >= before.2, "the wall clock went from {:?} to {wall:?}", before.2);
}

fn chance(world: &World) {
    let mut one = [0; 32];
    let mut other = [0; 32];
    world.rng.fill(&mut one);
    world.rng.fill(&mut other);
    assert_ne!(one, other, "256 bits do not repeat");
    assert_ne!(one, [0; 32], "bytes were filled");
}

fn disk(world: &World, dir: &Path) {
    let disk = &world.disk;
    let lock = disk.lock(dir).expect("the directory is free");
    let again = disk.lock(dir).err().expect("the directory is taken");
    assert_eq!(again.kind(), io::ErrorKind::WouldBlock, "{again}");

    let file = dir.join("files/b");
    assert_eq!(disk.read(&file).expect("no file is no error"), None);
    assert!(disk.list(&dir.join("files")).expect("no directory is no error").is_empty());
    disk.write(&file, b"one").expect("a new file");
    disk.write(&file, b"two").expect("a replaced file");
    disk.write(&dir.join("files/a"), b"").expect("an empty file");
    assert_eq!(disk.read(&file).expect("read"), Some(b"two".to_vec()));
    assert_eq!(disk.list(&dir.join("files")).expect("list"), [Path::new("a"), Path::new("b")]);
    disk.remove(&file).expect("removed");
    disk.remove(&file).expect("nothing to remove is no error");
    assert_eq!(disk.list(&dir.join("files")).expect("list"), [Path::new("a")]);

    drafts(world, &dir.join("drafts/a"));

    let path = dir.join("store");
    {
        let store = disk.store(&path).expect("a new store");
        assert_eq!(store.len().expect("length"), 0);
        store.set_len(4096).expect("longer");
        store.write(4000, b"kept").expect("written");
        store.sync_data().expect("durable");
        store.close().expect("closed");
    }
    let store = disk.store(&path).expect("the same store");
    let mut bytes = [0xff; 6];
    store.read(3998, &mut bytes).expect("read");
    assert_eq!(&bytes, b"\0\0kept");
    assert_eq!(store.len().expect("length"), 4096);
    store.close().expect("closed");

    drop(lock);
    drop(disk.lock(dir).expect("the directory is free again"));
}

/// Chunked file access.
fn drafts(world: &World, file: &Path) {
    let disk = &world.disk;
    assert!(disk.open(file).expect("no file is no error").is_none());

    let mut first = disk.temp_file(file).expect("a draft");
    first.append(b"on").expect("written");
    first.append(b"e").expect("written");
    assert_eq!(disk.read(file).expect("read"), None, "a draft is no file yet");
    first.persist().expect("kept");
    let old = disk.open(file).expect("opened").expect("it is there");

    // Two temporary files for one path are independent, and a dropped one leaves nothing behind.
    let mut second = disk.temp_file(file).expect("a draft");
    let mut third = disk.temp_file(file).expect("another");
    second.append(b"second").expect("written");
    third.append(b"third").expect("written");
    drop(third);
    second.persist().expect("kept");
    assert_eq!(disk.read(file).expect("read"), Some(b"second".to_vec()));
    let folder = file.parent().expect("it is in a folder");
    assert_eq!(disk.list(folder).expect("list"), [Path::new("a")]);

    // An open file keeps its contents after it is replaced.
    let mut bytes = [0; 2];
    old.read_at(1, &mut bytes).expect("read");
    assert_eq!((old.size(), &bytes), (3, b"ne"));
    assert_eq!(
        old.read_at(2, &mut bytes).err().map(|error| error.kind()),
        Some(io::ErrorKind::UnexpectedEof)
    );
}

async fn net(world: &World, base_port: u16) {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, base_port));
    let refused = world.net.connect("127.0.0.1", base_port + 1).await.err().expect("the port is unused");
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused, "{refused}");

    let reserved = world.net.reserve(address).expect("a free port");
    assert_eq!(reserved.address, address);
    let refused = world.net.connect("127.0.0.1", base_port).await.err().expect("the port is only reserved");
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused, "{refused}");

    let mut listener = world.net.bind(address, Share::Exclusive).expect("it was reserved");
    drop(reserved);
    assert_eq!(listener.local_addr().port(), base_port);
    let taken = world.net.bind(address, Share::Exclusive).err().expect("a taken port");
    assert_eq!(taken.kind(), io::ErrorKind::AddrInUse, "{taken}");
    let taken = world.net.reserve(address).err().expect("a taken port");
    assert_eq!(taken.kind(), io::ErrorKind::AddrInUse, "{taken}");

    let echo = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut text = Vec::new();
        stream.read_to_end(&mut text).await.expect("read to the end");
        stream.write_all(&text).await.expect("written");
        stream.shutdown().await.expect("ended");
    });
    let mut stream = world.net.connect("127.0.0.1", base_port).await.expect("the other end is open");
    stream.write_all(b"are you there").await.expect("written");
    stream.shutdown().await.expect("half closed");
    let mut text = Vec::new();
    stream.read_to_end(&mut text).await.expect("read to the end");
    assert_eq!(text, b"are you there");
    echo.await.expect("no panic");
}

async fn domains(world: &World) {
    assert!(world.domains.parallelism() >= 1);

    let (tell, message) = tokio::sync::oneshot::channel();
    let clock = world.clock.clone();
    let ended = world.domains.spawn(
        "contract",
        Box::pin(async move {
            let task = tokio::spawn(async { 7 });
            clock.sleep(Duration::from_millis(1)).await;
            tell.send(task.await.expect("no panic")).expect("the other end is open");
        }),
    );
    assert_eq!(message.await, Ok(7), "a domain runs its future and spawned tasks");
    ended.await.expect("it returns normally");

    let broken = world.domains.spawn("broken", Box::pin(async { panic!("on purpose") }));
    let error = broken.await.expect_err("it panicked");
    assert!(
        matches!(&error, ThreadError::Panicked { message } if message.contains("on purpose")),
        "found {error:?}"
    );

    let done = Arc::new(AtomicBool::new(false));
    let mark = done.clone();
    world.domains.blocking(Box::new(move || mark.store(true, Ordering::SeqCst))).await;
    assert!(done.load(Ordering::SeqCst), "blocking work is done when its future yields");
}
