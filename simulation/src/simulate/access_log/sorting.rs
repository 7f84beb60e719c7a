//! Sorts the lines of access logs by the arrival of their requests, in bounded memory.
//!
//! A line is written when its response ends, and each node has its own file, but a bucket must be charged in
//! order of arrival. This is an external merge sort: sorted runs go to temporary files, and are merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

/// The memory for the lines of one run.
pub(super) const RUN_BYTES: usize = 8 << 20;
/// This many runs of similar size are merged into one, which bounds the number of open files.
const RUNS_PER_MERGE: usize = 32;

pub(super) struct Record {
    pub arrived_ms: i64,
    /// See [`super::Entry::is_valid`].
    pub is_valid: bool,
    pub line: String,
}

/// Records in order of arrival, in a temporary file.
pub(super) struct Run(File);

/// Records of the same millisecond keep their order.
pub(super) struct Sorter {
    run_bytes: usize,
    buffer: Vec<Record>,
    buffered_bytes: usize,
    /// The oldest first, each with the number of merges that it went through.
    runs: Vec<(u32, Run)>,
}

impl Sorter {
    pub(super) fn new(run_bytes: usize) -> Self {
        Self { run_bytes, buffer: Vec::new(), buffered_bytes: 0, runs: Vec::new() }
    }

    pub(super) fn push(&mut self, record: Record) -> io::Result<()> {
        self.buffered_bytes += size_of::<Record>() + record.line.len();
        self.buffer.push(record);
        if self.buffered_bytes >= self.run_bytes { self.write_run() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<Run> {
        self.write_run()?;
        merge(self.runs)
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.buffer.sort_by_key(|record| record.arrived_ms);
        let mut file = BufWriter::new(tempfile::tempfile()?);
        for record in self.buffer.drain(..) {
            record.write(&mut file)?;
        }
        self.buffered_bytes = 0;
        self.runs.push((0, Run(file.into_inner()?)));

        while let Some(first) = self.runs.len().checked_sub(RUNS_PER_MERGE) {
            let level = self.runs[first].0;
            if self.runs[first..].iter().any(|(other, _)| *other != level) {
                break;
            }
            let merged = merge(self.runs.split_off(first))?;
            self.runs.push((level + 1, merged));
        }
        Ok(())
    }
}

fn merge(runs: Vec<(u32, Run)>) -> io::Result<Run> {
    let mut readers = Vec::new();
    let mut heads = Vec::new();
    let mut order = BinaryHeap::new();
    for (index, (_, run)) in runs.iter().enumerate() {
        let mut reader = run.reader()?;
        let head = reader.next_record()?;
        order.extend(head.as_ref().map(|record| Reverse((record.arrived_ms, index))));
        heads.push(head);
        readers.push(reader);
    }

    let mut file = BufWriter::new(tempfile::tempfile()?);
    while let Some(Reverse((_, index))) = order.pop() {
        let next = readers[index].next_record()?;
        order.extend(next.as_ref().map(|record| Reverse((record.arrived_ms, index))));
        if let Some(record) = std::mem::replace(&mut heads[index], next) {
            record.write(&mut file)?;
        }
    }
    Ok(Run(file.into_inner()?))
}

impl Record {
    fn write(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.arrived_ms.to_le_bytes())?;
        file.write_all(&[u8::from(self.is_valid)])?;
        file.write_all(&self.line.len().to_le_bytes())?;
        file.write_all(self.line.as_bytes())
    }
}

impl Run {
    /// Starts at the first record. Readers share their position, so there must be only one at a time.
    pub(super) fn reader(&self) -> io::Result<RunReader<'_>> {
        (&self.0).rewind()?;
        Ok(RunReader(BufReader::new(&self.0)))
    }
}

pub(super) struct RunReader<'r>(BufReader<&'r File>);

impl RunReader<'_> {
    pub(super) fn next_record(&mut self) -> io::Result<Option<Record>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }

        let arrived_ms = i64::from_le_bytes(self.bytes()?);
        let is_valid = self.bytes()? == [1];
        let mut line = vec![0; usize::from_le_bytes(self.bytes()?)];
        self.0.read_exact(&mut line)?;
        let line = String::from_utf8(line).map_err(io::Error::other)?;
        Ok(Some(Record { arrived_ms, is_valid, line }))
    }

    fn bytes<const COUNT: usize>(&mut self) -> io::Result<[u8; COUNT]> {
        let mut bytes = [0; COUNT];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_runs_are_merged_in_order_with_few_open_files() {
        let mut lines = Vec::from_iter((0..1_000).map(|number| (number * 7_919 % 101, number.to_string())));
        let mut sorter = Sorter::new(200);

        for (arrived_ms, line) in lines.clone() {
            sorter.push(Record { arrived_ms, is_valid: true, line }).expect("the disk has room");
            assert!(sorter.runs.len() < 2 * RUNS_PER_MERGE && sorter.buffer.len() < 10);
        }
        let sorted = sorter.finish().expect("the disk has room");

        let mut reader = sorted.reader().expect("it is open");
        let records = std::iter::from_fn(|| reader.next_record().expect("it was written"));
        lines.sort_by_key(|(arrived_ms, _)| *arrived_ms);
        assert_eq!(Vec::from_iter(records.map(|it| (it.arrived_ms, it.line))), lines);
    }
}
