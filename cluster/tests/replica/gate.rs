//! A disk on which snapshot writes can be paused.

use std::io;
use std::sync::{Arc, Condvar, Mutex};

use world::{TempFile, World};

use super::disk_hooks::{Eye, over};

/// Allows a set number of appends to temporary files, then blocks.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<(Mutex<Inner>, Condvar)>);

#[derive(Debug, Default)]
struct Inner {
    /// `None` allows all.
    left: Option<u64>,
    held_up: u64,
    begun: u64,
}

impl Gate {
    /// Blocks after the next `appends`.
    pub fn close_after(&self, appends: u64) {
        self.0.0.lock().expect("no panic").left = Some(appends);
    }

    /// Allows all appends.
    pub fn open(&self) {
        self.0.0.lock().expect("no panic").left = None;
        self.0.1.notify_all();
    }

    /// Appends that are blocked.
    pub fn held_up(&self) -> u64 {
        self.0.0.lock().expect("no panic").held_up
    }

    /// Temporary files created so far.
    pub fn begun(&self) -> u64 {
        self.0.0.lock().expect("no panic").begun
    }

    /// `world` with a disk that has the gate.
    pub fn over(&self, world: World) -> World {
        over(world, self.clone())
    }

    fn pass(&self) {
        let (inner, opened) = &*self.0;
        let mut inner = inner.lock().expect("no panic");
        inner.held_up += 1;
        while inner.left == Some(0) {
            inner = opened.wait(inner).expect("no panic");
        }
        inner.held_up -= 1;
        inner.left = inner.left.map(|left| left - 1);
    }
}

impl Eye for Gate {
    fn draft(&self, draft: Box<dyn TempFile>) -> Box<dyn TempFile> {
        self.0.0.lock().expect("no panic").begun += 1;
        Box::new(Begun { draft, gate: self.clone() })
    }
}

struct Begun {
    draft: Box<dyn TempFile>,
    gate: Gate,
}

impl TempFile for Begun {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.gate.pass();
        self.draft.append(bytes)
    }
    fn persist(self: Box<Self>) -> io::Result<()> {
        self.draft.persist()
    }
}
