//! These tests cover which cluster a file belongs to.

use epoch_core::Incarnation;

use super::*;

const UPGRADE_STEP: &str =
    r#"(upgrade step "Name a SQLite file's cluster" in the changelog of 0.3.0)"#;

fn other_cluster() -> ClusterId {
    "018f4d1c-0000-7000-8000-00000000000b".parse().unwrap()
}

/// The incarnation of [`fence`] has the number 1.
fn incarnation(number: u8) -> Incarnation {
    let text = format!("018f4d1c-0000-7000-8000-0000000000{number:02}");
    text.parse().unwrap()
}

/// A write at epoch 7, under a certificate of this cluster and incarnation.
fn write_of(cluster: ClusterId, number: u8) -> TestWrite {
    let incarnation = incarnation(number);
    let fence = Fence {
        incarnation,
        ..fence(7)
    };
    TestWrite::new(7, "")
        .with(|write| write.token = Some(token_of(cluster, &scope(), fence, NOW_MS)))
}

impl TestDatabase {
    /// A connection of a worker that trusts the other cluster.
    fn stranger(&self) -> Self {
        let verifier = CachedVerifier::new(Verifier::new(other_cluster(), key_set(1)), &[7; 16]);
        let guard = SqliteGuard::new(Arc::new(verifier), SqliteSettings::default());
        Self {
            guard: Arc::new(guard),
            ..self.connect()
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        SqliteGuard::cluster(&self.connection).unwrap()
    }

    /// Leaves the file as version 0.2.0 stores it.
    fn drop_cluster(&self) {
        self.sql("DROP TABLE epoch_cluster");
    }
}

#[test]
fn a_worker_of_an_earlier_or_a_later_cluster_is_refused_and_raises_no_fence() {
    let mut db = TestDatabase::new();
    assert_eq!(db.cluster(), None);
    db.write(42, "a").unwrap();
    assert_eq!(db.cluster(), Some(cluster()));
    let mut stranger = db.stranger();
    for number in [0, 2] {
        let write = write_of(other_cluster(), number);
        assert_eq!(refusal(stranger.send(&write)), Reason::WrongCluster);
        let token = write.token.unwrap();
        let barrier = stranger
            .guard
            .advance(&mut stranger.connection, &scope(), &*token, NOW_MS);
        assert_eq!(barrier.unwrap_err().reason(), Reason::WrongCluster);
    }
    assert_eq!(db.fence(), Some(fence(42)));
    db.write(42, "b").unwrap();
    assert_eq!(db.notes(), [42, 42]);
    let recorded = SqliteGuard::refusals(&db.connection, 1).unwrap();
    assert_eq!(recorded[0].reason, "WRONG_CLUSTER");
}

#[test]
fn a_scope_without_a_fence_belongs_to_the_files_cluster_too() {
    let mut db = TestDatabase::new();
    db.send(&TestWrite::new(42, "a").in_scope("other")).unwrap();
    let refused = db.stranger().send(&write_of(other_cluster(), 2));
    assert_eq!(refusal(refused), Reason::WrongCluster);
    assert_eq!(db.fence(), None);
}

#[test]
fn a_restored_cluster_keeps_its_file_and_voids_the_earlier_incarnation() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    db.send(&write_of(cluster(), 2)).unwrap();
    assert_eq!(refusal(db.write(43, "b")), Reason::IncarnationVoid);
}

#[test]
fn a_file_without_a_name_takes_the_cluster_that_raised_all_its_fences() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    db.drop_cluster();
    let refused = guard_error(db.stranger().send(&write_of(other_cluster(), 2)));
    assert_eq!(refused.reason(), Reason::WrongCluster);
    assert!(refused.to_string().ends_with(UPGRADE_STEP), "{refused}");
    assert_eq!(db.cluster(), None);
    assert!(db.write(42, "a").unwrap().replayed);
    db.write(42, "b").unwrap();
    assert_eq!(db.cluster(), Some(cluster()));
}

/// A restore and an intruder both leave two incarnations in a file.
#[test]
fn a_fence_or_a_floor_of_another_incarnation_needs_the_owners_word() {
    let floor = "INSERT INTO epoch_prefix (prefix, floor_incarnation, floor_epoch)
        VALUES ('jobs/', '018f4d1c-0000-7000-8000-000000000001', 5)";
    for has_floor in [false, true] {
        let mut db = TestDatabase::new();
        db.send(&write_of(cluster(), 2)).unwrap();
        if has_floor {
            db.sql(floor);
        } else {
            db.send(&TestWrite::new(42, "a").in_scope("other")).unwrap();
        }
        db.drop_cluster();
        let refused = guard_error(db.send(&write_of(cluster(), 2)));
        let command = "epochctl guard install --database FILE --pin PIN";
        assert!(refused.to_string().contains(command), "{refused}");
        SqliteGuard::set_cluster(&db.connection, cluster()).unwrap();
        db.send(&write_of(cluster(), 2)).unwrap();
    }
}

#[test]
fn the_owner_gives_a_file_to_a_new_cluster_and_its_intents_stay() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    SqliteGuard::set_cluster(&db.connection, other_cluster()).unwrap();
    assert_eq!(refusal(db.write(43, "b")), Reason::WrongCluster);
    let intent = TestWrite::new(42, "a").intent;
    let retry = write_of(other_cluster(), 2).with(|write| write.intent = intent);
    assert!(db.stranger().send(&retry).unwrap().replayed);
}

#[cfg(feature = "ledger")]
#[test]
fn a_ledger_refuses_the_gateway_of_another_cluster() {
    use crate::ledger::{Begun, Entry};

    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    let token = write_of(other_cluster(), 2).token.unwrap();
    let certificate = db.stranger().guard.verifier().verify(&token, NOW_MS);
    let barrier = Entry {
        scope: scope(),
        token: token.into(),
        certificate: certificate.unwrap(),
        confirmed: None,
        call: None,
    };
    let mut ledger = SqliteLedger::open(&db.folder.path().join("content.db")).unwrap();
    let mut batch = ledger.batch(true, || NOW_MS).unwrap();
    let begun = batch
        .begin(&barrier, &crate::ledger::Matching::default())
        .unwrap()
        .begun;
    batch.commit().unwrap();
    assert!(matches!(
        begun,
        Begun::Refused {
            reason: Reason::WrongCluster,
            ..
        }
    ));
    assert_eq!(db.fence(), Some(fence(42)));
}
