//! Reads a snapshot file for a transfer, and verifies it on the way.

use std::io;

use world::World;

use super::File;
use super::file::ChecksumVerifier;
use crate::blocking::{blocking, drop_in_background};

/// Holds one block of the file and at most one record. No record is returned to its end before it is verified.
pub(crate) struct SnapshotReader {
    world: World,
    file: File,
    verifier: ChecksumVerifier,
    block: Vec<u8>,
    /// The offset of `block` in the file.
    block_start: u64,
}

impl SnapshotReader {
    pub fn new(world: World, file: File) -> Self {
        Self { world, file, verifier: ChecksumVerifier::default(), block: Vec::new(), block_start: 0 }
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    fn block_end(&self) -> u64 {
        self.block_start + self.block.len() as u64
    }

    /// Whether the file has a byte at `offset`, and it is in or right after the current block.
    pub fn may_continue_at(&self, offset: u64) -> bool {
        (self.block_start..=self.block_end()).contains(&offset) && offset < self.file.size()
    }

    /// Returns at most `len_max` bytes at `offset`, for which [`Self::may_continue_at`] must hold.
    ///
    /// # Errors
    /// The file is damaged or unreadable. The reader must then be discarded.
    pub async fn read(&mut self, offset: u64, len_max: usize) -> io::Result<Vec<u8>> {
        if offset == self.block_end() {
            let file = self.file.clone();
            let verifier = std::mem::take(&mut self.verifier);
            (self.block, self.verifier) =
                blocking(&self.world, move || read_block(&file, offset, verifier)).await?;
            self.block_start = offset;
        }

        let rest = &self.block[(offset - self.block_start) as usize..];
        Ok(rest[..rest.len().min(len_max)].to_vec())
    }
}

impl Drop for SnapshotReader {
    /// If the file has been replaced, closing it frees its blocks on the disk, which takes long.
    fn drop(&mut self) {
        drop_in_background(&self.world, self.file.clone());
    }
}

fn read_block(
    file: &File,
    offset: u64,
    mut verifier: ChecksumVerifier,
) -> io::Result<(Vec<u8>, ChecksumVerifier)> {
    let block = file.chunk(offset)?;
    verifier.push(&block)?;
    if offset + block.len() as u64 == file.size() {
        verifier.finish()?;
    }
    Ok((block, verifier))
}
