use std::ops::ControlFlow;

use epoch_core::Position;
use epochd_history::{Appender, Cause, Edge, EndedGrant, Leaf, LoggedGrant, Query, Scopes};

use super::*;
use crate::{DiskFault, Repeat, SimFs};

const ROOMY: Bounds = Bounds {
    age_ms: 30_000,
    bytes: 1 << 30,
};
const SMALL: Bounds = Bounds {
    age_ms: u64::MAX,
    bytes: 256 << 10,
};

/// An ended grant for leaf `n`, at time `n`. With [`ROOMY`], a segment then has about 1,000 leaves.
fn ended(n: u64, tenant: &str) -> EndedGrant<'static> {
    let held_ms = if n.is_multiple_of(500) { n } else { n % 7 };
    EndedGrant {
        time_ms: n,
        grant: LoggedGrant {
            scope: format!("{tenant}{}/x/y/{}", n / 700, n % 300).into(),
            epoch: ((n - held_ms) << 10) + 1,
            holder: format!("worker-{}", n / 90).into(),
            principal: "".into(),
            metadata: epochd_history::Hash::of_leaf(&n.to_be_bytes())
                .to_string()
                .into(),
            position: Position {
                group: 0,
                term: 1,
                leader: 1,
                index: n,
                offset: 0,
            },
        },
        cause: Cause::Released,
        by: "".into(),
    }
}

struct TestNode {
    fs: SimFs,
    history: History,
    edge: Edge,
    tenant: &'static str,
}

impl TestNode {
    fn start(fs: SimFs, edge: &Edge, bounds: Bounds) -> Self {
        let incarnation = Incarnation(uuid::Uuid::from_u128(2));
        let history = History::new(fs.shared(), Path::new("/data"), incarnation, bounds);
        history.append(vec![Block::new(edge.clone())]);
        history.write();
        Self {
            fs,
            history,
            edge: edge.clone(),
            tenant: "t",
        }
    }

    fn with(size: u64, bounds: Bounds) -> Self {
        let mut node = Self::start(SimFs::new(1), &Edge::default(), bounds);
        node.grow_to(size);
        node.history.flush();
        node
    }

    fn grow_to(&mut self, size: u64) {
        while self.edge.size() < size {
            let mut appender = Appender::new(self.edge.clone());
            for n in (self.edge.size()..size).take(100) {
                appender.push(&Leaf::Ended(ended(n, self.tenant)));
            }
            let (edge, blocks) = appender.finish();
            self.edge = edge;
            self.history.append(blocks);
            self.history.write();
        }
    }

    /// The numbers of the grants found, oldest first. Reads pages of 333.
    fn find(&self, query: &Query) -> Vec<u64> {
        let found = self.history.read(|view| {
            let mut found = Vec::new();
            let mut next = Some(u64::MAX);
            while let Some(before) = next {
                let full = found.len() + 333;
                next = view.search(query, before, |ended| {
                    if found.len() == full {
                        return ControlFlow::Break(());
                    }
                    assert!(ended.grant.scope.starts_with(self.tenant));
                    found.push(ended.time_ms);
                    ControlFlow::Continue(())
                })?;
            }
            Ok(found)
        });
        found.unwrap().into_iter().rev().collect()
    }

    #[track_caller]
    fn assert_has_from(&self, first: u64) {
        assert!(self.find(&all()).into_iter().eq(first..self.edge.size()));
        let report = self.history.report();
        assert_eq!(report.since_ms, Some(first));
        assert_eq!(
            (report.lacking, report.damage, report.failure),
            (vec![], None, None)
        );
    }

    fn fetch_from(&self, peer: &Self) -> io::Result<()> {
        while let Some(lacking) = self.history.report().lacking.first() {
            let blocks = peer.history.last_blocks(lacking)?;
            assert!(!blocks.is_empty());
            self.history.fill(lacking, &blocks)?;
        }
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        self.fs
            .files()
            .iter()
            .map(|path| self.fs.read(path).unwrap().len() as u64)
            .sum()
    }
}

fn all() -> Query {
    Query {
        scopes: Scopes::Prefix(String::new()),
        holder: None,
        epoch: None,
        period_ms: 0..=u64::MAX,
    }
}

#[test]
fn the_index_skips_no_grant_that_a_query_selects() {
    let node = TestNode::with(3_100, ROOMY);
    let grants: Vec<_> = (0..3_100).map(|n| ended(n, "t")).collect();
    for n in [1, 255, 256, 1_000, 1_024, 2_999] {
        let grant = &grants[n].grant;
        let scope = grant.scope.to_string();
        let at = n as u64;
        let prefix = |end| Query {
            scopes: Scopes::Prefix(scope[..end].into()),
            ..all()
        };
        let others = [
            Query {
                scopes: Scopes::One(scope.clone()),
                ..all()
            },
            Query {
                holder: Some(grant.holder.to_string()),
                ..all()
            },
            Query {
                epoch: Some(grant.epoch),
                ..all()
            },
            Query {
                period_ms: at..=at,
                ..all()
            },
            Query {
                period_ms: at..=at + 1,
                ..all()
            },
        ];
        for query in (1..=scope.len()).map(prefix).chain(others) {
            let wanted: Vec<_> = grants
                .iter()
                .filter(|ended| query.selects(ended))
                .map(|ended| ended.time_ms)
                .collect();
            assert!(
                !wanted.is_empty() && node.find(&query) == wanted,
                "{query:?}"
            );
        }
    }
}

#[test]
fn after_a_crash_at_any_step_a_replay_leaves_each_entry_once() {
    for step in 0.. {
        let mut node = TestNode::with(0, ROOMY);
        node.fs.crash_at(step + 1);
        let mut stored = Edge::default();
        for size in [256, 700, 1_250] {
            node.grow_to(size);
            let frozen = node.edge.clone();
            node.grow_to(size + 50);
            node.history.flush();
            stored = if node.fs.is_dead() { stored } else { frozen };
        }
        let has_crashed = node.fs.is_dead();
        let mut node = TestNode::start(node.fs.restart(step), &stored, ROOMY);
        node.grow_to(1_400);
        node.assert_has_from(0);
        if !has_crashed {
            return assert!(step > 15);
        }
    }
}

#[test]
fn the_disk_stays_within_its_bound_also_while_fetching() {
    let mut node = TestNode::with(0, SMALL);
    for size in (300..=9_000).step_by(300) {
        node.grow_to(size);
        node.history.flush();
        assert!(node.disk_bytes() <= SMALL.bytes);
    }
    let new = TestNode::start(SimFs::new(2), &node.edge, SMALL);
    new.fetch_from(&TestNode::with(9_000, ROOMY)).unwrap();
    for node in [node, new] {
        let report = node.history.report();
        assert!(report.is_full && (SMALL.bytes / 2..=SMALL.bytes).contains(&node.disk_bytes()));
        node.assert_has_from(report.since_ms.unwrap());
    }
}

#[test]
fn entries_are_pruned_by_age_only_at_a_known_time() {
    let node = TestNode::with(3_000, ROOMY);
    for (now_ms, first) in [
        (None, 0),
        (Some(31_023), 0),
        (Some(31_024), 1_024),
        (Some(40_000), 3_000),
    ] {
        node.history.tend(now_ms, false);
        node.assert_has_from(first);
    }
    assert!(node.disk_bytes() < 256 && !node.history.report().is_full);
    let node = TestNode::start(node.fs.restart(1), &node.edge, ROOMY);
    node.assert_has_from(3_000);
    assert_eq!(
        node.history.read(|view| view.edge_at(3_000)).unwrap(),
        Some(node.edge)
    );
}

#[test]
fn on_a_disk_that_is_low_on_space_it_stops_growing() {
    let mut node = TestNode::with(500, SMALL);
    node.history.tend(None, true);
    node.grow_to(4_000);
    assert!(node.disk_bytes() < SMALL.bytes / 3 && node.history.report().is_full);
}

#[test]
fn any_damage_is_found_named_and_repaired_by_a_peer() {
    let peer = TestNode::with(2_300, ROOMY);
    for (case, offset) in [0, 9, 13, 20, 9_000, 9_000, 9_000].into_iter().enumerate() {
        let mut node = TestNode::with(2_300, ROOMY);
        let file = &node.fs.files()[1];
        match case {
            5 => node.fs.truncate(file, 9_000),
            6 => node.fs.lose(file),
            _ => node
                .fs
                .overwrite(file, offset as u64, &[!node.fs.read(file).unwrap()[offset]]),
        }
        .unwrap();
        if case % 2 == 1 {
            node = TestNode::start(node.fs.restart(1), &node.edge, ROOMY);
        }
        node.history.read(|view| view.scrub(1_024)).unwrap();
        let report = node.history.report();
        assert!(report.damage.unwrap().contains(file.to_str().unwrap()));
        let gap = Gap {
            numbers: 1_024..2_048,
            since_ms: 1_023,
            until_ms: Some(2_048),
        };
        assert_eq!(node.history.read(|view| Ok(view.gaps())).unwrap(), [gap]);
        assert_eq!((report.missing, node.find(&all()).len()), (1_024, 1_276));
        node.fetch_from(&peer).unwrap();
        node.assert_has_from(0);
    }
}

#[test]
fn a_failed_write_is_named_and_tried_again() {
    for step in 0..5 {
        let mut node = TestNode::with(500, ROOMY);
        node.fs.fail_at(step + 1, DiskFault::Full, Repeat::Once);
        node.grow_to(1_500);
        assert!(node.history.report().failure.unwrap().contains("No space"));
        node.history.tend(None, false);
        node.assert_has_from(0);
        TestNode::start(node.fs.restart(step), &node.edge, ROOMY).assert_has_from(0);
    }
}

#[test]
fn after_a_snapshot_only_the_entries_of_its_own_tree_are_taken() {
    let peer = TestNode::with(2_500, ROOMY);
    let mut fork = TestNode::with(0, ROOMY);
    fork.tenant = "f";
    fork.grow_to(2_500);
    fork.history.flush();
    let mut node = TestNode::with(130, ROOMY);
    node.edge = peer
        .history
        .read(|view| view.edge_at(2_345))
        .unwrap()
        .unwrap();
    node.history.append(vec![Block::new(node.edge.clone())]);
    node.grow_to(2_500);
    node.fetch_from(&fork).unwrap_err();
    node.fetch_from(&peer).unwrap();
    node.assert_has_from(0);

    let mixed = TestNode::start(fork.fs.restart(1), &peer.edge, ROOMY);
    mixed.fetch_from(&peer).unwrap();
    mixed.assert_has_from(0);
}

#[test]
fn the_lost_file_of_the_open_segment_is_written_again() {
    let node = TestNode::with(50, ROOMY);
    node.fs.lose(&node.fs.files()[0]).unwrap();
    node.history.tend(None, false);
    TestNode::start(node.fs.restart(1), &node.edge, ROOMY).assert_has_from(0);
}
