use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use spillgate_core::internals::crdt::{ANCESTORS_MAX, Lineage};
use spillgate_core::node::TableOrigin;

use super::*;
use crate::storage::Keyring;
use crate::storage::owner::Heads;

const FILE: &str = "spillgate.snapshot";

fn identity() -> Identity {
    Identity::new("a", Some("prod"), 5, &[1; 16])
}

fn write(directory: &Path, head: &Identity) {
    SnapshotFile::new(directory).write(head, parts().into_iter(), || true).unwrap();
}

fn parts() -> Vec<Vec<u8>> {
    (1..200u8).map(|i| vec![i; usize::from(i)]).collect()
}

/// Returns the parts that a restart restores.
fn found(file: &mut SnapshotFile) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    file.restore(&identity(), &Trust::Own, &mut Vec::new(), |parts| {
        found = parts.to_vec();
        Ok((1, 0))
    });
    found
}

/// Starts a later run, which writes an empty snapshot. Returns the parts that it has restored before.
fn restart_and_write(directory: &Path) -> Vec<Vec<u8>> {
    let mut later = SnapshotFile::new(directory);
    let before = names(directory);
    let found = found(&mut later);
    assert_eq!(names(directory), before, "a start renames nothing");

    later.write(&Identity::new("a", Some("prod"), 6, &[1; 16]), std::iter::empty(), || true).unwrap();
    found
}

fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(directory).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_snapshot_is_restored_as_written_and_only_its_owner_may_read_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut file = SnapshotFile::new(directory.path());
    for _ in 0..2 {
        file.write(&identity(), parts()[..100].iter().cloned(), || true).unwrap();
        file.append(&parts()[100..]).unwrap();
        assert_eq!(found(&mut file), parts());
        assert_eq!(names(directory.path()), [FILE]);
    }
    let metadata = fs::metadata(directory.path().join(FILE)).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert_eq!(file.bytes(), metadata.len());
}

#[test]
fn a_snapshot_that_has_grown_by_new_keys_is_not_written_anew() {
    let directory = tempfile::tempdir().unwrap();
    let mut file = SnapshotFile::new(directory.path());
    file.write(&identity(), std::iter::empty(), || true).unwrap();
    file.append(&[vec![1; 6 << 20]]).unwrap();

    assert!(file.is_due_for_compaction(|| 10));
    assert!(!file.is_due_for_compaction(|| 200_000));
}

/// Damages the snapshot at many places.
#[test]
fn a_damaged_snapshot_is_set_aside_and_no_part_of_it_is_taken() {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), &identity());
    let path = directory.path().join(FILE);
    let whole = fs::read(&path).unwrap();

    let mut spoilt: Vec<Vec<u8>> = (0..whole.len()).step_by(97).map(|cut| whole[..cut].to_vec()).collect();
    spoilt.push(whole[..whole.len() - 1].to_vec());
    for at in (0..whole.len()).step_by(101).chain([whole.len() - 1]) {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        spoilt.push(bytes);
    }

    for (i, bytes) in spoilt.into_iter().enumerate() {
        fs::write(&path, &bytes).unwrap();
        assert_eq!(restart_and_write(directory.path()), Vec::<Vec<u8>>::new(), "case {i}");
        let aside = directory.path().join(&names(directory.path())[1]);
        assert_eq!(fs::read(&aside).unwrap(), bytes, "case {i}");
        fs::remove_file(aside).unwrap();
    }
}

#[test]
fn a_snapshot_of_another_cluster_secret_or_version_is_set_aside_with_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    for identity in [Identity::new("a", Some("test"), 5, &[1; 16]), Identity::new("a", Some("prod"), 5, &[2; 16])] {
        write(directory.path(), &identity);
        assert!(restart_and_write(directory.path()).is_empty());
    }
    let path = directory.path().join(FILE);
    fs::write(&path, "spillgate snapshot 3\nwhatever that may mean").unwrap();
    assert!(restart_and_write(directory.path()).is_empty());
    assert_eq!(
        names(directory.path())[1..],
        ["foreign", "foreign.2", "newer"].map(|reason| format!("{FILE}.{reason}"))
    );
}

#[test]
fn a_snapshot_of_another_node_or_of_a_single_node_is_used() {
    let directory = tempfile::tempdir().unwrap();
    for identity in [Identity::new("b", Some("prod"), 5, &[1; 16]), Identity::new("b", None, 5, &[1; 16])] {
        write(directory.path(), &identity);
        assert_eq!(restart_and_write(directory.path()), parts());
    }
}

#[test]
fn only_the_last_snapshot_whose_keys_were_all_dropped_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), &identity());
    for incarnation in 6..9 {
        let own = Identity::new("a", Some("prod"), incarnation, &[1; 16]);
        let mut file = SnapshotFile::new(directory.path());
        let stale = fs::read(directory.path().join(FILE)).unwrap();
        file.restore(&own, &Trust::Own, &mut Vec::new(), |_| Ok((0, 3)));
        file.write(&own, parts().into_iter(), || true).unwrap();

        assert_eq!(names(directory.path()), [FILE.to_owned(), format!("{FILE}.stale")]);
        assert_eq!(fs::read(directory.path().join(format!("{FILE}.stale"))).unwrap(), stale);
    }
}

#[test]
fn a_directory_that_was_removed_is_made_anew() {
    let directory = tempfile::tempdir().unwrap();
    fs::remove_dir(directory.path()).unwrap();
    write(directory.path(), &identity());
    assert_eq!(restart_and_write(directory.path()), parts());
}

#[test]
fn a_snapshot_that_is_no_regular_file_is_set_aside_without_blocking() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    assert_eq!(Heads::read(directory.path()).last_run(Some("prod"), &Trust::Own), None);
    assert!(restart_and_write(directory.path()).is_empty());
    assert_eq!(names(directory.path())[1..], [format!("{FILE}.unreadable")]);
}

#[test]
fn a_write_that_fails_leaves_the_last_snapshot_and_no_other_file() {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), &identity());

    let mut file = SnapshotFile::new(directory.path());
    file.write(&identity(), parts().into_iter().chain([vec![0; 17 << 20]]), || true).unwrap_err();
    assert_eq!((found(&mut file), names(directory.path())), (parts(), vec![FILE.to_owned()]));
}

#[test]
fn the_identity_of_the_last_run_can_be_read_before_the_node_exists() {
    let directory = tempfile::tempdir().unwrap();
    let last_run = |cluster| Heads::read(directory.path()).last_run(cluster, &Trust::Own);
    let told = |cluster| last_run(cluster).map(|head| (head.incarnation, head.hash_key(&Keyring::default())));
    assert_eq!(told(None), None);

    write(directory.path(), &Identity::new("a", None, 7, &[0x0f; 16]));
    assert_eq!(told(None), Some((7, Some([0x0f; 16]))));
    assert_eq!(told(Some("prod")), told(None));

    // the key of a cluster stays secret
    write(directory.path(), &identity());
    assert_eq!(told(Some("prod")), Some((5, None)));
}

#[test]
fn a_table_origin_of_maximum_length_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let lineage = Lineage { cluster: u64::MAX, ancestors: vec![(u64::MAX, u64::MAX).into(); ANCESTORS_MAX] };
    let origin = TableOrigin { hash_key: [2; 16], lineage: lineage.clone(), run: 1 };
    let keyring = Keyring { seals: vec![[3; 32]], derived: vec![[1; 16]] };
    let name = "n".repeat(255);
    write(
        directory.path(),
        &Identity::new(&name, Some(&name), u64::MAX, &[1; 16]).with_origin(&origin, u64::MAX, &keyring),
    );

    let head = Heads::read(directory.path()).last_run(Some(&name), &Trust::Own).unwrap();
    assert_eq!((head.hash_key(&keyring), head.lineage()), (Some([2; 16]), Some((lineage, u64::MAX))));
}

#[test]
fn a_snapshot_of_a_table_that_was_replaced_meanwhile_leaves_the_last_one() {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), &identity());

    let mut file = SnapshotFile::new(directory.path());
    assert!(!file.write(&identity(), std::iter::empty(), || false).unwrap());
    assert_eq!((found(&mut file), names(directory.path())), (parts(), vec![FILE.to_owned()]));
}

#[test]
fn in_a_new_directory_only_a_snapshot_that_the_node_does_not_know_is_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    let run = |incarnation| Identity::new("a", None, incarnation, &[1; 16]);
    write(directory.path(), &run(1));
    let mut second = SnapshotFile::new(directory.path());
    assert_eq!(found(&mut second), parts());
    for _ in 0..2 {
        second.note_new_directory();
        second.write(&run(2), parts().into_iter(), || true).unwrap();
        assert_eq!(names(directory.path()), [FILE]);
    }

    let unread = fs::read(directory.path().join(FILE)).unwrap();
    let mut third = SnapshotFile::new(directory.path());
    third.note_new_directory();
    third.write(&run(3), std::iter::empty(), || true).unwrap();
    assert_eq!(fs::read(directory.path().join(format!("{FILE}.unreadable"))).unwrap(), unread);
}
