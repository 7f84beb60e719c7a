//! A world for unit tests: tokio's clock, which may be paused, files in memory, no randomness and no network.

use std::collections::BTreeMap;
use std::io;
use std::io::ErrorKind::Unsupported;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config::ids::RouteName;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::capacity::Owner;
use super::{
    BootNs, BoxFuture, Clock, Disk, Domains, Listener, MonoNs, Net, ReadFile, Rng, Share, Stream, TempFile,
    ThreadError, UnixMs, World,
};

/// The anonymous callers of `route` at 192.0.2.`host`.
pub fn visitor(route: &str, host: u8) -> Owner {
    Owner::Route(RouteName::parse(route).expect("a valid name")).with_address([192, 0, 2, host].into())
}

/// Tests may write and remove its files through [`Disk`].
pub struct TestWorld {
    started: Instant,
    files: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    variables: Mutex<BTreeMap<String, String>>,
}

impl TestWorld {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { started: Instant::now(), files: Mutex::default(), variables: Mutex::default() })
    }

    pub fn set_variable(&self, name: &str, value: &str) {
        self.variables.lock().insert(name.to_owned(), value.to_owned());
    }

    pub fn world(self: &Arc<Self>) -> World {
        World {
            net: self.clone(),
            clock: self.clone(),
            disk: self.clone(),
            rng: self.clone(),
            domains: self.clone(),
        }
    }
}

impl Net for TestWorld {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async { Err(Unsupported.into()) })
    }
    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        Err(Unsupported.into())
    }
}

impl Clock for TestWorld {
    fn mono(&self) -> MonoNs {
        MonoNs(self.boot().0)
    }
    fn boot(&self) -> BootNs {
        // Never 0, which stands for "never".
        BootNs(1 + u64::try_from(self.started.elapsed().as_nanos()).expect("the duration fits"))
    }
    fn wall(&self) -> UnixMs {
        let passed_ms = u64::try_from(self.started.elapsed().as_millis()).expect("the duration fits");
        UnixMs(1_800_000_000_000 + passed_ms)
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

impl Disk for TestWorld {
    fn variable(&self, name: &str) -> Option<Vec<u8>> {
        self.variables.lock().get(name).cloned().map(String::into_bytes)
    }
    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Err(Unsupported.into())
    }
    fn store(&self, _: &Path) -> io::Result<Box<dyn redb::StorageBackend>> {
        Err(Unsupported.into())
    }
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(self.files.lock().get(path).cloned())
    }
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.files.lock().insert(path.to_owned(), bytes.to_owned());
        Ok(())
    }
    fn open(&self, _: &Path) -> io::Result<Option<Arc<dyn ReadFile>>> {
        Err(Unsupported.into())
    }
    fn temp_file(&self, _: &Path) -> io::Result<Box<dyn TempFile>> {
        Err(Unsupported.into())
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.files.lock();
        let here = files.keys().filter(|path| path.parent() == Some(dir));
        Ok(here.filter_map(|path| path.file_name()).map(PathBuf::from).collect())
    }
}

impl Rng for TestWorld {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

impl Domains for TestWorld {
    fn spawn(&self, _: &str, main: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), ThreadError>> {
        let task = tokio::spawn(main);
        Box::pin(async move {
            task.await
                .map_err(|error| error.try_into_panic().map_or(ThreadError::Aborted, ThreadError::from_panic))
        })
    }
    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        work();
        Box::pin(std::future::ready(()))
    }
    fn parallelism(&self) -> u16 {
        1
    }
}
