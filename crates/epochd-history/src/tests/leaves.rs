//! This file tests leaves, blocks and queries.

use super::*;

#[test]
fn the_bytes_of_every_kind_of_leaf_and_cause_never_change() {
    use Cause::*;
    const GRANT: &[u8] = b"\x01s\x81\x10\x01h\x01p\x03\xc3\xa9\n\x00\x02\x03\x02\x01";
    let check = |leaf: Leaf<'_>, parts: &[&[u8]]| {
        let mut encoded = Vec::new();
        leaf.encode(&mut encoded);
        assert_eq!(encoded, parts.concat());
        assert_eq!(Leaf::decode(&encoded), Some(leaf));
        assert!((0..encoded.len()).all(|end| Leaf::decode(&encoded[..end]).is_none()));
        assert_eq!(Leaf::decode(&[&encoded, &[0][..]].concat()), None);
    };
    let backup = BackupEnd {
        origin: "o".into(),
        size: 300,
        root: "r".into(),
        time_ms: 7,
    };
    check(begun(None), &[b"\0\x01\0"]);
    check(begun(Some(backup)), &[b"\0\x01\x01\x01o\xac\x02\x01r\x07"]);
    let grant = &grant("s", 2, 1);
    check(granted(5, grant), &[&[1, 5], GRANT]);
    let causes = [
        Released,
        Closed,
        Ttl,
        StallLimit,
        Transferred,
        Revoked,
        Restore,
        Reissued,
        Unclaimed,
        Replaced,
    ];
    let names =
        "released closed ttl stall_limit transferred revoked restore reissued unclaimed replaced";
    assert_eq!(causes.map(Cause::as_str).join(" "), names);
    for (number, cause) in (0..).zip(causes) {
        check(
            Leaf::Ended(end(5, grant, cause)),
            &[&[2, 5], GRANT, &[number, 1, b'o']],
        );
        assert_eq!(serde_json::to_value(cause).unwrap(), cause.as_str());
    }
}

#[test]
fn blocks_end_at_multiples_of_256_and_their_parts_join_again() {
    let log = log("s", 600);
    let blocks = appended(&log).1;
    assert!(
        blocks
            .iter()
            .map(Block::numbers)
            .eq([0..256, 256..512, 512..600])
    );
    assert!(
        blocks
            .iter()
            .flat_map(Block::leaves)
            .eq((0..).zip(log.clone()))
    );
    let mut left = blocks[1].part(&(0..300));
    let right = blocks[1].part(&(300..999));
    assert_eq!(*right.start(), appended(&log[..300]).0);
    assert!(!left.absorb(&blocks[2]), "it does not follow");
    assert!(left.absorb(&right));
    assert!(!left.absorb(&blocks[2]), "it is full");
    assert_eq!(left, blocks[1]);
}

#[test]
fn a_stored_block_is_read_whole_or_not_at_all() {
    let block = appended(&[begun(None), begun(None)]).1[0].part(&(1..2));
    let encoded = b"\0\x03\0\x01\0";
    let stored = [
        &1_u64.to_be_bytes()[..],
        &Hash::of_leaf(&encoded[2..]).0,
        encoded,
    ]
    .concat();
    assert_eq!(block.encode(), stored);
    assert_eq!(Block::decode(&stored), Some(block));
    for end in 0..stored.len() {
        assert_eq!(Block::decode(&stored[..end]).is_some(), end == 40);
    }
    let longer = |more| Block::decode(&[stored.clone(), encoded.repeat(more)].concat());
    assert!(longer(254).is_some() && longer(255).is_none());
}

#[test]
fn a_query_needs_all_its_conditions_and_an_instant_has_one_holder() {
    let selects = |change: &dyn Fn(&mut Query)| {
        let mut query = Query {
            scopes: Scopes::One("a/b".into()),
            holder: Some("h".into()),
            epoch: Some(10_241),
            period_ms: 0..=99,
        };
        change(&mut query);
        query.selects(&end(20, &grant("a/b", 10, 1), Cause::Ttl))
    };
    assert!(selects(&|query| query.scopes = Scopes::Prefix("a/".into())));
    assert!(!selects(&|query| query.scopes = Scopes::Prefix("b".into())));
    assert!(!selects(&|query| query.scopes = Scopes::One("a/".into())));
    assert!(!selects(&|query| query.holder = Some("other".into())));
    assert!(!selects(&|query| query.epoch = Some(10_242)));
    for at in 0..30 {
        assert_eq!(
            selects(&|query| query.period_ms = at..=at),
            (10..20).contains(&at)
        );
        assert_eq!(selects(&|query| query.period_ms = at..=99), at <= 20);
        assert_eq!(selects(&|query| query.period_ms = 0..=at), at >= 10);
    }
    assert_eq!(start_ms(grant("s", 10, 1_024).epoch, 99), 10);
    assert_eq!(start_ms(grant("s", 10, 5_000).epoch, 10), 10);
}
