//! Finds dependency cycles between transactions, independently of any particular anomaly.

use std::collections::VecDeque;

/// A dependency: one transaction must precede another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Edge {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) key: u64,
    pub(super) why: Why,
}

/// The kind of dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Why {
    /// The second transaction read this value from the first.
    WriteRead(i64),
    /// The first transaction wrote the first value, and the second overwrote it with the second value.
    WriteWrite(i64, i64),
}

/// The maximum number of cycles tried per component, which bounds the time for one huge component. The shortest is
/// reported.
const MAX_TRIES: usize = 64;

/// One short cycle for each strongly connected component that has a `needed` edge.
pub(super) fn cycles(nodes: usize, edges: &[Edge], needed: impl Fn(&Edge) -> bool) -> Vec<Vec<Edge>> {
    let graph = Graph::new(nodes, edges);
    let component = graph.components();

    let mut best: Vec<Option<Vec<Edge>>> = vec![None; nodes];
    let mut tries = vec![0; nodes];
    for edge in edges.iter().filter(|edge| needed(edge)) {
        let component_id = component[edge.from];
        if component[edge.to] != component_id || tries[component_id] >= MAX_TRIES {
            continue;
        }
        tries[component_id] += 1;

        let mut cycle = vec![*edge];
        cycle.extend(graph.path(edge.to, edge.from, &component));
        if best[component_id].as_ref().is_none_or(|best| cycle.len() < best.len()) {
            best[component_id] = Some(cycle);
        }
    }
    best.into_iter().flatten().map(from_the_first).collect()
}

/// `T12 -wr k3=7-> T40 -ww k3: 7 before 9-> T12`
pub(super) fn show(cycle: &[Edge]) -> String {
    let mut text = cycle.first().map_or(String::new(), |edge| format!("T{}", edge.from));
    for Edge { to, key, why, .. } in cycle {
        text += &match why {
            Why::WriteRead(value) => format!(" -wr k{key}={value}-> T{to}"),
            Why::WriteWrite(first, second) => format!(" -ww k{key}: {first} before {second}-> T{to}"),
        };
    }
    text
}

/// Rotates a cycle to start at its earliest transaction.
fn from_the_first(mut cycle: Vec<Edge>) -> Vec<Edge> {
    let first = (0..cycle.len()).min_by_key(|&place| cycle[place].from);
    cycle.rotate_left(first.unwrap_or(0));
    cycle
}

/// Adjacency lists, indexed by the earlier transaction.
struct Graph<'a> {
    out: Vec<Vec<&'a Edge>>,
}

impl<'a> Graph<'a> {
    fn new(nodes: usize, edges: &'a [Edge]) -> Self {
        let mut out = vec![Vec::new(); nodes];
        for edge in edges {
            out[edge.from].push(edge);
        }
        Self { out }
    }

    /// The strongly connected component of each node, by Tarjan's algorithm. The stack is explicit, because a long
    /// chain of transactions would overflow the call stack.
    fn components(&self) -> Vec<usize> {
        const NEW: usize = usize::MAX;
        let nodes = self.out.len();
        let mut index = vec![NEW; nodes];
        let mut low = vec![0; nodes];
        let mut component = vec![NEW; nodes];
        let mut next_index = 0;
        let mut next_component = 0;
        // The visited nodes that have no component yet.
        let mut open: Vec<usize> = Vec::new();
        // The call stack: each node with the number of its edges that are done.
        let mut calls: Vec<(usize, usize)> = Vec::new();

        for root in 0..nodes {
            if index[root] != NEW {
                continue;
            }
            calls.push((root, 0));
            while let Some((node, done)) = calls.pop() {
                if done == 0 {
                    index[node] = next_index;
                    low[node] = next_index;
                    next_index += 1;
                    open.push(node);
                }

                if let Some(edge) = self.out[node].get(done) {
                    calls.push((node, done + 1));
                    if index[edge.to] == NEW {
                        calls.push((edge.to, 0));
                    } else if component[edge.to] == NEW {
                        low[node] = low[node].min(index[edge.to]);
                    }
                    continue;
                }

                // All edges are done. A node that reaches no earlier open node is the root of a component.
                if low[node] == index[node] {
                    while let Some(member) = open.pop() {
                        component[member] = next_component;
                        if member == node {
                            break;
                        }
                    }
                    next_component += 1;
                }
                if let Some(&(parent, _)) = calls.last() {
                    low[parent] = low[parent].min(low[node]);
                }
            }
        }
        component
    }

    /// A shortest path within one component, by breadth-first search. It is empty if both ends are the same, or if
    /// there is no path.
    fn path(&self, from: usize, to: usize, component: &[usize]) -> Vec<Edge> {
        let mut came: Vec<Option<&Edge>> = vec![None; self.out.len()];
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            if node == to {
                break;
            }
            for edge in &self.out[node] {
                if edge.to != from && came[edge.to].is_none() && component[edge.to] == component[from] {
                    came[edge.to] = Some(edge);
                    queue.push_back(edge.to);
                }
            }
        }

        let mut path = Vec::new();
        let mut at = to;
        while at != from {
            let Some(edge) = came[at] else { return Vec::new() };
            path.push(*edge);
            at = edge.from;
        }
        path.reverse();
        path
    }
}
