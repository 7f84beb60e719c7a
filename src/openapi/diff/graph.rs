//! The graph of compared schema pairs. Changes travel from a pair to the pairs that use it, so the work is
//! linear in the size of the graph, however many operations reach the same schemas.

use std::collections::VecDeque;

use config::contract::Impact;

use super::CHANGES_MAX;

/// The most edges that the path of a change shows.
const PATH_EDGES_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Node {
    /// Each with its path below the pair.
    changes: Vec<(Impact, String, String)>,
    edges: Vec<Edge>,
}

struct Edge {
    path: String,
    /// The option with the least impact counts.
    options: Vec<usize>,
    /// Is listed instead of the changes of that option, and also if there is no option.
    summary: Option<(Impact, String)>,
}

impl Node {
    pub fn add(&mut self, impact: Impact, text: impl Into<String>) {
        self.add_at(impact, "", text);
    }

    pub fn add_at(&mut self, impact: Impact, path: &str, text: impl Into<String>) {
        self.changes.push((impact, path.to_owned(), text.into()));
    }

    /// Takes over the changes of the most compatible of `options`.
    pub fn include(&mut self, path: &str, options: impl Into<Vec<usize>>) {
        self.edges.push(Edge { path: path.to_owned(), options: options.into(), summary: None });
    }

    /// Adds a change unless one of `options` is compatible.
    pub fn add_unless(&mut self, impact: Impact, text: impl Into<String>, options: Vec<usize>) {
        self.edges.push(Edge { path: String::new(), options, summary: Some((impact, text.into())) });
    }
}

/// 0 stands for a compatible pair.
fn severity(impact: Impact) -> u8 {
    if impact == Impact::Breaking { 2 } else { 1 }
}

impl Edge {
    fn severity(&self, severities: &[u8]) -> u8 {
        match (self.options.iter().map(|option| severities[*option]).min(), &self.summary) {
            (Some(0), _) => 0,
            (_, Some((impact, _))) => severity(*impact),
            (least, None) => least.unwrap_or(0),
        }
    }
}

/// A change that a node reaches.
#[derive(Clone, Copy)]
struct Reached {
    /// The node that has the change, and its position there.
    change: (usize, usize),
    /// The first edge on the way, and the position of the change among those that its target reaches.
    via: Option<(usize, usize)>,
}

pub(super) struct Graph {
    /// Each edge has one option.
    nodes: Vec<Node>,
    /// By node: the nearest changes, the breaking ones first.
    reached: Vec<Vec<Reached>>,
}

impl Graph {
    pub fn solve(mut nodes: Vec<Node>) -> Self {
        keep_deciding_edges(&mut nodes);
        let reached = propagate_changes(&nodes);
        Self { nodes, reached }
    }

    /// The changes of the pair `root`, each at the shortest path that leads to it.
    pub fn changes(&self, root: usize, place: &str) -> Vec<(Impact, String)> {
        let describe = |start: &Reached| {
            let mut path = format!("{place} ");
            let mut number = root;
            let mut via = start.via;
            for _ in 0..PATH_EDGES_MAX {
                let Some((edge, position)) = via else { break };
                let edge = &self.nodes[number].edges[edge];
                path += &edge.path;
                number = edge.options[0];
                via = self.reached[number][position].via;
            }

            let (impact, below, text) = &self.nodes[start.change.0].changes[start.change.1];
            path.extend(via.map(|_| "/…").into_iter().chain([below.as_str()]));
            (*impact, format!("{}: {text}", path.trim_end()))
        };
        self.reached[root].iter().map(describe).collect()
    }
}

/// Drops the compatible edges, and turns summaries into changes. Each other edge keeps its best option.
fn keep_deciding_edges(nodes: &mut [Node]) {
    let severities = severities(nodes);
    for Node { changes, edges } in nodes {
        edges.retain(|edge| edge.severity(&severities) > 0);
        let summaries = edges.extract_if(.., |edge| edge.summary.is_some()).filter_map(|edge| edge.summary);
        changes.extend(summaries.map(|(impact, text)| (impact, String::new(), text)));

        for edge in edges {
            edge.options.sort_by_key(|option| severities[*option]);
            edge.options.truncate(1);
        }
    }
}

/// By node: the changes that it reaches. The search is breadth-first, from each change to its users.
fn propagate_changes(nodes: &[Node]) -> Vec<Vec<Reached>> {
    let users = users(nodes);
    let mut reached: Vec<Vec<Reached>> = vec![Vec::new(); nodes.len()];
    for impact in [Impact::Breaking, Impact::Unclassified] {
        let mut queue = VecDeque::new();
        for (number, node) in nodes.iter().enumerate() {
            let own = (0..node.changes.len()).filter(|index| node.changes[*index].0 == impact);
            queue.extend(own.map(|index| (number, Reached { change: (number, index), via: None })));
        }

        while let Some((number, next)) = queue.pop_front() {
            let known = &mut reached[number];
            if known.len() <= CHANGES_MAX && known.iter().all(|other| other.change != next.change) {
                let further = |&(user, edge)| (user, Reached { via: Some((edge, known.len())), ..next });
                queue.extend(users[number].iter().map(further));
                known.push(next);
            }
        }
    }
    reached
}

/// By node: each node with an edge to it, and the position of that edge.
fn users(nodes: &[Node]) -> Vec<Vec<(usize, usize)>> {
    let mut users = vec![Vec::new(); nodes.len()];
    for (number, node) in nodes.iter().enumerate() {
        for (position, edge) in node.edges.iter().enumerate() {
            edge.options.iter().for_each(|option| users[*option].push((number, position)));
        }
    }
    users
}

/// The least fixed point: a cycle without a change is compatible.
fn severities(nodes: &[Node]) -> Vec<u8> {
    let users = users(nodes);
    let mut severities = vec![0; nodes.len()];
    let mut pending = Vec::new();
    for (number, node) in nodes.iter().enumerate() {
        let own = node.changes.iter().map(|change| severity(change.0));
        pending.extend(
            own.chain(node.edges.iter().map(|edge| edge.severity(&severities)))
                .max()
                .map(|highest| (number, highest)),
        );
    }

    while let Some((number, raised)) = pending.pop() {
        if raised > severities[number] {
            severities[number] = raised;
            pending.extend(
                users[number]
                    .iter()
                    .map(|&(user, edge)| (user, nodes[user].edges[edge].severity(&severities))),
            );
        }
    }
    severities
}
