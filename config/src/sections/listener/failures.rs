//! The lines in which a node reports the listeners that it cannot open.
//!
//! A node's report of its unusable parts is one string of at most 2 KiB. So only the first failures have a
//! line of their own, and the last line lists the ports of the others.

use super::Listener;
use crate::ids::ListenerName;

const DETAILED_MAX: usize = 3;
const REASON_BYTES_MAX: usize = 160;
/// The last range also covers all further ports, and those between them.
const RANGES_MAX: usize = 64;
const OTHER_PORTS: &str = "listeners: these ports are not open either: ";

/// Why a node cannot open a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerFailure {
    pub name: ListenerName,
    pub port: u16,
    pub reason: String,
}

/// The lines that [`Listener::failure_in`] reads. `None` without failures.
pub fn describe_failures(failures: &[ListenerFailure]) -> Option<String> {
    let line = |ListenerFailure { name, reason, .. }: &ListenerFailure| {
        format!("listeners.{name}: {}", &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)])
    };
    let mut lines: Vec<String> = failures.iter().take(DETAILED_MAX).map(line).collect();
    let mut ports: Vec<u16> = failures.iter().skip(DETAILED_MAX).map(|failure| failure.port).collect();
    ports.sort_unstable();
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for port in ports {
        let is_full = ranges.len() == RANGES_MAX;
        match ranges.last_mut() {
            Some((_, last)) if is_full || port - *last <= 1 => *last = port,
            _ => ranges.push((port, port)),
        }
    }
    if !ranges.is_empty() {
        let show = |(first, last): &(u16, u16)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        lines.push(format!("{OTHER_PORTS}{}", Vec::from_iter(ranges.iter().map(show)).join(",")));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

impl Listener {
    /// Why a node has not opened this listener, according to its `problem` in the cluster status.
    pub fn failure_in<'a>(&self, problem: &'a str) -> Option<&'a str> {
        let own = format!("listeners.{}: ", self.name);
        let has_port = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= self.port)
                && last.parse().is_ok_and(|last: u16| self.port <= last)
        };
        problem.lines().find_map(|line| match line.strip_prefix(OTHER_PORTS) {
            Some(ranges) => {
                ranges.split(',').any(has_port).then_some("the port is not open; see the node's log")
            }
            None => line.strip_prefix(&own),
        })
    }
}
