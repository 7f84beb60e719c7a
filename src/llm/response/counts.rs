//! The numbers that a response reports, which overlap, and their division into tokens that have one price
//! each.

use std::ops::{Index, IndexMut};

use super::fields::{COUNTS, Count};
use crate::price::TokenKind;

#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    values: [u32; COUNTS],
    /// The longest input of one run of the model, if the response lists the runs.
    pub longest_prompt: Option<u64>,
}

impl Index<Count> for Counts {
    type Output = u32;

    fn index(&self, count: Count) -> &u32 {
        &self.values[count as usize]
    }
}

impl IndexMut<Count> for Counts {
    fn index_mut(&mut self, count: Count) -> &mut u32 {
        &mut self.values[count as usize]
    }
}

impl Counts {
    pub fn merge(&mut self, other: &Self, combine: fn(u32, u32) -> u32) {
        self.values = std::array::from_fn(|index| combine(self.values[index], other.values[index]));
        self.longest_prompt = self.longest_prompt.max(other.longest_prompt);
    }

    pub fn increase(&mut self, count: Count, by: u32) {
        self[count] = self[count].saturating_add(by);
    }

    pub fn get(&self, count: Count) -> u64 {
        self[count].into()
    }

    pub fn cache_reads_and_writes(&self) -> u32 {
        self[Count::CacheRead].saturating_add(self[Count::CacheWrite].max(self[Count::CacheOneHour]))
    }

    pub fn input(&self) -> u64 {
        self.get(Count::Input) + self.get(Count::ToolInput)
    }

    pub fn cached(&self) -> u64 {
        self.get(Count::CacheRead).min(self.input())
    }

    pub fn output(&self) -> u64 {
        let beyond_input = self.get(Count::Total).saturating_sub(self.input());
        beyond_input.max(self.get(Count::Output) + self.get(Count::Thoughts))
    }

    /// The parts add up to the input and the output, even if the details contradict them.
    pub fn by_kind(&self) -> impl Iterator<Item = (TokenKind, u64)> {
        let get = |count| self.get(count);
        let cached_audio = get(Count::CachedAudio).min(get(Count::CacheRead));
        let long_writes = get(Count::CacheOneHour) + get(Count::CacheTwelveHours);

        // Each kind takes its tokens from what the earlier kinds have left. Plain input and output come last,
        // and take the rest.
        let parts = [
            (TokenKind::CachedAudio, cached_audio),
            (TokenKind::CacheRead, get(Count::CacheRead) - cached_audio),
            (TokenKind::CacheWrite1h, get(Count::CacheOneHour)),
            (TokenKind::CacheWrite12h, get(Count::CacheTwelveHours)),
            (TokenKind::CacheWrite, get(Count::CacheWrite).saturating_sub(long_writes)),
            (TokenKind::AudioInput, get(Count::AudioInput).saturating_sub(cached_audio)),
            (TokenKind::ImageInput, get(Count::ImageInput)),
            (TokenKind::Input, u64::MAX),
            (TokenKind::AudioOutput, get(Count::AudioOutput)),
            (TokenKind::ImageOutput, get(Count::ImageOutput)),
            (TokenKind::Output, u64::MAX),
        ];

        let mut input = self.input();
        let mut output = self.output();
        parts.into_iter().filter_map(move |(kind, reported)| {
            let left = if kind.is_output() { &mut output } else { &mut input };
            let tokens = reported.min(*left);
            *left -= tokens;
            (tokens > 0).then_some((kind, tokens))
        })
    }
}
