//! Tests of the version vector: comparisons with simple models, and one test per rule.

use super::super::Dot;
use super::*;
use crate::storage::Tiny;
use proptest::prelude::*;
use std::vec::Vec;

/// The row of node 1 that [`rows`] adds.
const ROW: RowId = RowId(0);

/// A pool of 32 rows for 8 nodes, with one empty row.
fn rows() -> Rows<Tiny> {
    let mut rows = Rows::new(32);
    rows.set_nodes(8);
    assert_eq!(rows.find_or_add(NodeIndex(1), 7, "n1"), Ok(ROW));
    rows
}

proptest! {
    #[test]
    fn frontier_and_window_match_the_marked_dots(
        ops in prop::collection::vec((1_u64..140, 1_u64..9), 0..80),
    ) {
        let mut rows = rows();
        let mut model = std::collections::BTreeSet::new();

        for (from, len) in ops {
            let frontier = rows.get(ROW).frontier;
            rows.mark_range(ROW, from - 1, from - 1 + len);

            // After a gap, only the dots within the window can be marked.
            let is_contiguous = from - 1 <= frontier;
            model.extend((from..from + len).filter(|seq| is_contiguous || *seq <= frontier + 1 + WINDOW));
            let mut contiguous = 0;
            while model.contains(&(contiguous + 1)) {
                contiguous += 1;
            }

            let row = rows.get(ROW);
            prop_assert_eq!(row.frontier, contiguous);
            prop_assert_eq!(row.highest(), model.last().copied().unwrap_or(0));
            let beyond: Vec<u64> = row.beyond().collect();
            let expected: Vec<u64> = model.iter().copied().filter(|seq| *seq > contiguous).collect();
            prop_assert_eq!(beyond, expected);
            for seq in 1..200 {
                prop_assert_eq!(row.contains(seq), model.contains(&seq));
            }
        }
    }
}

#[test]
fn equal_vectors_have_equal_hashes_whatever_the_order() {
    let mut shuffled = rows();
    for seq in [3, 1, 2] {
        shuffled.mark(Dot { row: ROW, seq });
    }
    let mut in_order = rows();
    in_order.mark_range(ROW, 0, 3);
    assert_eq!(shuffled.vector_hash(), in_order.vector_hash());

    in_order.mark(Dot { row: ROW, seq: 4 });
    assert_ne!(shuffled.vector_hash(), in_order.vector_hash());
}

/// 8 nodes share 32 rows: each is guaranteed 2, and the other 16 are first come, first served.
#[test]
fn restarting_node_takes_only_unreserved_rows() {
    let mut rows = rows();
    let mut epochs = 0;
    for epoch in 8..100 {
        assert_eq!(rows.has_capacity_for_epoch(NodeIndex(1), epoch), rows.open(NodeIndex(1), epoch, "n1").is_ok());
        let is_added = rows.find_or_add(NodeIndex(1), epoch, "n1").is_ok();
        epochs += u64::from(is_added);
    }

    // The node's quota of 2 plus the 16 unreserved rows, minus the row it already had.
    assert_eq!(epochs, 17);
    assert_eq!(rows.find_or_add(NodeIndex(1), 100, "n1"), Err(RowRefused::Full));

    // Each of the others still gets its quota.
    for node in (0..8).filter(|node| *node != 1) {
        let mut add = |epoch| rows.find_or_add(NodeIndex(node), epoch, "n").is_ok();
        assert_eq!([1, 2, 3].map(&mut add), [true, true, false]);
    }
    assert_eq!(rows.len(), 32);

    assert!(rows.find_or_add(NodeIndex(1), 8, "n1").is_ok(), "an existing row should be found in a full pool");
    assert_eq!(rows.find_or_add(NodeIndex(8), 1, "n8"), Err(RowRefused::Stranger));
    assert!(!rows.has_capacity_for_epoch(NodeIndex(8), 1));
}

#[test]
fn one_node_takes_at_most_half_of_a_small_pool() {
    let mut rows = Rows::<Tiny>::new(32);
    rows.set_nodes(1_000);
    let mut add = |node, epoch| rows.find_or_add(NodeIndex(node), epoch, "n").is_ok();

    let for_one_node: Vec<bool> = (0..100).map(|epoch| add(7, epoch)).collect();
    let for_all_nodes: Vec<bool> = (0..1_000).map(|node| add(node, 500)).collect();

    for results in [for_one_node, for_all_nodes] {
        assert_eq!(results.iter().filter(|is_added| **is_added).count(), 32 / 2);
    }
    assert!(!rows.has_capacity_for_epoch(NodeIndex(999), 1));
}

#[test]
fn one_row_per_node_allows_no_second_epoch() {
    let mut rows = Rows::<Tiny>::new(32);
    rows.set_nodes(32);
    let mut add = |node, epoch| rows.find_or_add(NodeIndex(node), epoch, "n").is_ok();
    for node in 0..32 {
        assert_eq!([2, 1, 3].map(|epoch| add(node, epoch)), [true, false, false]);
    }
}

#[test]
fn non_member_gets_no_row_even_in_an_empty_table() {
    let mut rows = Rows::<Tiny>::new(32);
    rows.set_nodes(8);
    assert!(rows.is_empty() && rows.has_capacity_for_epoch(NodeIndex(7), 1));
    assert!(!rows.has_capacity_for_epoch(NodeIndex(8), 1));
    assert_eq!(rows.open(NodeIndex(8), 1, "n8"), Err(RowRefused::Stranger));
    assert!(rows.find_or_add(NodeIndex(7), 1, "n7").is_ok() && !rows.is_empty());
}

#[test]
fn frontier_absorbs_the_last_dot_of_the_window() {
    for to in WINDOW - 2..=WINDOW + 2 {
        let mut rows = rows();
        rows.mark(Dot { row: ROW, seq: WINDOW + 1 });

        rows.mark_range(ROW, 0, to);

        let expected = if to == WINDOW { WINDOW + 1 } else { to };
        assert_eq!(rows.get(ROW).frontier, expected);
        assert_eq!(rows.get(ROW).highest(), to.max(WINDOW + 1));
    }
}

proptest! {
    #[test]
    fn rows_are_found_by_name_and_counted_as_in_a_sorted_map(
        ops in prop::collection::vec((0_u32..8, 0_u64..6, any::<bool>(), any::<bool>()), 0..60),
    ) {
        let mut rows = Rows::<Tiny>::new(32);
        rows.set_nodes(8);
        let mut model = std::collections::BTreeMap::new();

        for (node, epoch, used, marked) in ops {
            // A node gets its quota of 2 rows, and beyond that only rows that no other quota reserves.
            let key = (NodeIndex(node), epoch);
            let count = |node| model.keys().filter(|key: &&(NodeIndex, u64)| key.0 == node).count();
            let reserved: usize = (0..8).map(|node| 2_usize.saturating_sub(count(NodeIndex(node)))).sum();
            let fits = model.contains_key(&key) || count(key.0) < 2 || 32 - model.len() > reserved;
            prop_assert_eq!(rows.has_capacity_for_epoch(key.0, epoch), fits);

            let Ok(row) = rows.open(key.0, epoch, "n") else {
                prop_assert!(!fits);
                continue;
            };
            prop_assert_eq!(rows.find(key.0, epoch), Some(row));

            if marked {
                rows.mark(Dot { row, seq: 3 });
            }
            // A new row is kept only if it was used or marked.
            let there = rows.close(row, used);
            if used || marked || model.contains_key(&key) {
                prop_assert_eq!(there, Some(row));
                prop_assert_eq!(*model.entry(key).or_insert(row), row);
            } else {
                prop_assert_eq!(there, None);
            }

            prop_assert_eq!(rows.len(), model.len());
            for node in (0..8).map(NodeIndex) {
                let newest = model.range((node, 0)..=(node, u64::MAX)).next_back().map(|row| *row.1);
                prop_assert_eq!(rows.newest_of(node), newest);
                for epoch in 0..6 {
                    let row = model.get(&(node, epoch)).copied();
                    prop_assert_eq!(rows.find(node, epoch), row);
                    prop_assert!(row.is_none_or(|row| rows.is_newest(row) == (Some(row) == newest)));
                }
            }
        }
    }
}

#[test]
fn opening_a_second_row_keeps_the_provisional_row() {
    let mut rows = rows();
    let first = rows.open(NodeIndex(2), 5, "n2").unwrap();
    let second = rows.find_or_add(NodeIndex(3), 5, "n3").unwrap();

    assert_ne!(first, second);
    assert_eq!(rows.close(first, false), Some(first));
    assert_eq!((rows.find(NodeIndex(2), 5), rows.find(NodeIndex(3), 5)), (Some(first), Some(second)));
}

#[test]
fn version_identifies_frontiers_that_advanced_since() {
    let mut rows = rows();
    let other = rows.find_or_add(NodeIndex(2), 7, "n2").unwrap();
    let moved_since = |rows: &Rows<Tiny>, version| -> Vec<RowId> {
        [ROW, other].into_iter().filter(|row| rows.get(*row).moved > version).collect()
    };
    assert_eq!(moved_since(&rows, 0), []);

    rows.mark(Dot { row: ROW, seq: 1 });
    let first = rows.seal();
    assert_eq!(moved_since(&rows, 0), [ROW]);
    assert_eq!(moved_since(&rows, first), []);

    rows.mark(Dot { row: other, seq: 2 });
    assert_eq!(moved_since(&rows, first), [], "a dot after a gap should not advance the frontier");

    rows.mark(Dot { row: other, seq: 1 });
    rows.mark(Dot { row: ROW, seq: 2 });
    assert_eq!(moved_since(&rows, first), [ROW, other]);

    let second = rows.seal();
    rows.mark_range(ROW, 1, 9);
    assert_eq!(moved_since(&rows, first), [ROW, other]);
    assert_eq!(moved_since(&rows, second), [ROW]);
}

#[test]
fn adding_nodes_recomputes_reserved_rows() {
    let mut rows = Rows::<Tiny>::new(32);
    rows.set_nodes(3);
    for (node, epoch) in [(2, 1), (0, 1), (0, 2), (0, 3), (0, 4), (0, 5)] {
        rows.find_or_add(NodeIndex(node), epoch, "n").unwrap();
    }

    // The quotas are 4, 3, 2 and 2. Node 0 has used its whole quota, and node 2 has one row.
    for (nodes, reserved) in [(4, 11), (5, 11), (6, 9), (8, 13)] {
        rows.add_nodes(nodes);
        assert_eq!(rows.reserved, reserved, "{nodes} nodes");
    }
}
