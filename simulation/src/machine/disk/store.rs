//! The contents of one store: the synced bytes, and the cache of unsynced writes.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use crate::faults::{LostPages, Unsynced};
use crate::machine::disk::DiskCounts;
use crate::machine::random::Random;

const SECTOR_BYTES: usize = 512;
const PAGE_BYTES: usize = 4096;

#[derive(Clone, Default)]
pub struct Store {
    /// As the process reads it.
    view: Vec<u8>,
    /// What is left if the power is cut now and the cache is lost.
    durable: Vec<u8>,
    cache: Vec<Op>,
    /// The pages that a failed sync has marked clean, although the disk has older contents.
    unwritten_pages: BTreeSet<usize>,
}

#[derive(Clone)]
enum Op {
    Write { offset: usize, bytes: Vec<u8> },
    Length(usize),
}

impl Store {
    pub fn with_synced(bytes: Vec<u8>) -> Self {
        Self { view: bytes.clone(), durable: bytes, ..Self::default() }
    }

    pub fn len(&self) -> u64 {
        self.view.len() as u64
    }

    pub fn bytes(&self) -> &[u8] {
        &self.view
    }

    pub fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        out.copy_from_slice(&self.view[range(offset, out.len(), self.view.len())?]);
        Ok(())
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = range(offset, bytes.len(), self.view.len())?;
        self.view[range.clone()].copy_from_slice(bytes);

        // The kernel writes whole pages, so this write also saves what a failed sync has left in them.
        let mut dirty = range.clone();
        for page in pages(&range) {
            if self.unwritten_pages.remove(&page) {
                dirty.start = dirty.start.min(page * PAGE_BYTES);
                dirty.end = dirty.end.max((page + 1) * PAGE_BYTES).min(self.view.len());
            }
        }
        self.cache.push(Op::Write { offset: dirty.start, bytes: self.view[dirty].to_owned() });
        Ok(())
    }

    pub fn set_len(&mut self, len: usize) {
        self.cache.push(Op::Length(len));
        self.view.resize(len, 0);
    }

    pub fn has_unsynced(&self) -> bool {
        !self.cache.is_empty()
    }

    pub fn sync(&mut self) {
        for op in self.cache.drain(..) {
            match op {
                Op::Write { offset, bytes } => put(&mut self.durable, offset, &bytes),
                Op::Length(len) => self.durable.resize(len, 0),
            }
        }
    }

    /// Discards the unsynced writes. The file system's journal still records a new length.
    pub fn fail_sync(&mut self, lost: LostPages) {
        for op in self.cache.drain(..) {
            match op {
                Op::Write { offset, bytes } => {
                    self.unwritten_pages.extend(pages(&(offset..offset + bytes.len())))
                }
                Op::Length(len) => self.durable.resize(len, 0),
            }
        }
        if lost == LostPages::Dropped {
            self.empty_page_cache();
        }
    }

    pub fn cut(&mut self, unsynced: Unsynced, random: &mut Random, counts: &mut DiskCounts) {
        match unsynced {
            Unsynced::Kept => self.sync(),
            Unsynced::Lost => {
                counts.lost_writes += self.cache.len() as u64;
                self.cache.clear();
            }
            Unsynced::Torn => {
                for op in self.cache.drain(..) {
                    match op {
                        Op::Length(len) if random.one_in(2) => self.durable.resize(len, 0),
                        Op::Length(_) => {}
                        Op::Write { offset, bytes } => {
                            tear(&mut self.durable, offset, &bytes, random, counts)
                        }
                    }
                }
            }
        }
        self.empty_page_cache();
    }

    fn empty_page_cache(&mut self) {
        self.view.clone_from(&self.durable);
        self.unwritten_pages.clear();
    }
}

/// The numbers of the pages that hold these bytes.
fn pages(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES)
}

fn tear(durable: &mut Vec<u8>, offset: usize, bytes: &[u8], random: &mut Random, counts: &mut DiskCounts) {
    let mut kept = 0;
    let mut lost = 0;
    for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
        if random.one_in(2) {
            put(durable, offset + number * SECTOR_BYTES, sector);
            kept += 1;
        } else {
            lost += 1;
        }
    }
    counts.lost_writes += u64::from(lost > 0);
    counts.torn_writes += u64::from(lost > 0 && kept > 0);
}

/// Extends the file if a preceding change of its length was lost.
fn put(durable: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if durable.len() < end {
        durable.resize(end, 0);
    }
    durable[offset..end].copy_from_slice(bytes);
}

/// The range of `len` bytes at `offset` in a file of `end` bytes.
pub fn range(offset: u64, len: usize, end: usize) -> io::Result<Range<usize>> {
    let start = usize::try_from(offset).map_err(io::Error::other)?;
    match start.checked_add(len) {
        Some(stop) if stop <= end => Ok(start..stop),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
