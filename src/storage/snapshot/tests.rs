use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use spillgate_core::internals::crdt::{ANCESTORS_MAX, Lineage};
use spillgate_core::node::TableOrigin;

use super::*;

fn identity() -> Identity {
    Identity::new("a", Some("prod"), 5, &[1; 16])
}

fn snapshots(directory: &Path) -> SnapshotFile {
    SnapshotFile::new(directory, identity(), 1000)
}

fn write(snapshots: &SnapshotFile, slices: impl Iterator<Item = Vec<u8>>) {
    snapshots.write(snapshots.identity(), slices, || true).unwrap();
}

/// Starts a later run, which writes an empty snapshot. Returns the slices that it has restored before.
fn restart_and_write(directory: &Path) -> Vec<Vec<u8>> {
    let later = SnapshotFile::new(directory, Identity::new("a", Some("prod"), 6, &[1; 16]), 1000);
    let before = names(directory);
    let found = found(&later);
    assert_eq!(names(directory), before, "a start renames nothing");

    write(&later, std::iter::empty());
    found
}

fn slices() -> Vec<Vec<u8>> {
    (1..200u8).map(|i| vec![i; usize::from(i)]).collect()
}

/// Returns the slices that a restart restores.
fn found(snapshots: &SnapshotFile) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    snapshots.restore(&mut Vec::new(), |slice| {
        found.push(slice.to_vec());
        Ok((1, 0))
    });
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
    let snapshots = snapshots(directory.path());
    for _ in 0..2 {
        write(&snapshots, slices().into_iter());
        assert_eq!(found(&snapshots), slices());
        assert_eq!(names(directory.path()), [FILE]);
    }
    let metadata = fs::metadata(directory.path().join(FILE)).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert_eq!(snapshots.written(), Written { written: 2, bytes: metadata.len() });
}

/// Damages the snapshot at many places.
#[test]
fn a_torn_snapshot_is_set_aside_and_no_slice_of_it_is_taken() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = snapshots(directory.path());
    write(&snapshots, slices().into_iter());
    let path = directory.path().join(FILE);
    let whole = fs::read(&path).unwrap();

    let mut spoilt: Vec<Vec<u8>> = (0..whole.len()).step_by(97).map(|cut| whole[..cut].to_vec()).collect();
    spoilt.push(whole[..whole.len() - 1].to_vec());
    spoilt.push([&whole[..], b"x"].concat());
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

    // the next snapshot can still be written
    write(&snapshots, slices().into_iter());
    assert_eq!(found(&snapshots), slices());
}

#[test]
fn a_snapshot_of_another_cluster_secret_or_version_is_set_aside_with_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    for identity in [Identity::new("a", Some("test"), 5, &[1; 16]), Identity::new("a", Some("prod"), 5, &[2; 16])] {
        write(&SnapshotFile::new(directory.path(), identity, 1000), slices().into_iter());
        assert!(restart_and_write(directory.path()).is_empty());
    }
    let path = directory.path().join(FILE);
    fs::write(&path, "spillgate snapshot 2\nwhatever that may mean").unwrap();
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
        write(&SnapshotFile::new(directory.path(), identity, 1000), slices().into_iter());
        assert_eq!(found(&snapshots(directory.path())), slices());
    }
}

#[test]
fn only_the_last_snapshot_whose_keys_were_all_dropped_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    write(&snapshots(directory.path()), slices().into_iter());
    for incarnation in 6..9 {
        let run = SnapshotFile::new(directory.path(), Identity::new("a", Some("prod"), incarnation, &[1; 16]), 1000);
        let stale = fs::read(directory.path().join(FILE)).unwrap();
        run.restore(&mut Vec::new(), |_| Ok((0, 3)));
        write(&run, slices().into_iter());

        assert_eq!(names(directory.path()), [FILE.to_owned(), format!("{FILE}.stale")]);
        assert_eq!(fs::read(directory.path().join(format!("{FILE}.stale"))).unwrap(), stale);
    }
}

#[test]
fn a_directory_that_was_removed_is_made_anew() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = snapshots(directory.path());
    fs::remove_dir(directory.path()).unwrap();
    write(&snapshots, slices().into_iter());
    assert_eq!(found(&snapshots).len(), slices().len());
}

#[test]
fn a_snapshot_that_is_no_regular_file_is_set_aside_without_blocking() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    assert_eq!(peek(directory.path(), Some("prod")), None);
    assert!(restart_and_write(directory.path()).is_empty());
    assert_eq!(names(directory.path())[1..], [format!("{FILE}.unreadable")]);
}

/// Writes the snapshot to a device that is always full. Only the temporary file links to it, so the directory itself
/// works.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn a_full_disk_costs_the_snapshot_and_leaves_the_last_one() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = snapshots(directory.path());
    write(&snapshots, slices().into_iter());
    std::os::unix::fs::symlink("/dev/full", directory.path().join(format!("{FILE}.tmp"))).unwrap();
    let failed = snapshots.write(snapshots.identity(), slices().into_iter().chain(slices()), || true);
    assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(found(&snapshots), slices());
    assert_eq!(snapshots.written().written, 1);
    // the failed write has removed the link
    assert_eq!(names(directory.path()), [FILE]);
    write(&snapshots, slices().into_iter());
    assert_eq!(snapshots.written().written, 2);
}

#[test]
fn a_snapshot_grows_no_larger_than_its_bound() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = snapshots(directory.path());
    let slice = vec![1; 100_000];
    write(&snapshots, std::iter::repeat_n(slice.clone(), 1000));
    let bytes = fs::metadata(directory.path().join(FILE)).unwrap().len();
    assert!(bytes <= BYTES_MIN + 1000 * KEY_BYTES_MAX && bytes > 1_000_000, "{bytes}");
    // the part that was written is valid
    assert_eq!(found(&snapshots).len() as u64, bytes / 100_004);
}

#[test]
fn the_identity_of_the_last_run_can_be_read_before_the_node_exists() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(peek(directory.path(), None), None);
    write(&SnapshotFile::new(directory.path(), Identity::new("a", None, 7, &[0x0f; 16]), 1000), std::iter::empty());
    let told = |cluster| peek(directory.path(), cluster).map(|h| (h.incarnation, h.hash_key(&Keyring::default())));
    assert_eq!(told(None), Some((7, Some([0x0f; 16]))));
    assert_eq!(told(Some("prod")), told(None));
    // the key of a cluster stays secret
    write(&snapshots(directory.path()), std::iter::empty());
    assert_eq!(told(Some("prod")), Some((5, None)));
}

#[test]
fn a_table_origin_of_maximum_length_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let lineage = Lineage { cluster: u64::MAX, ancestors: vec![(u64::MAX, u64::MAX).into(); ANCESTORS_MAX] };
    let origin = TableOrigin { hash_key: [2; 16], lineage: lineage.clone(), run: 1 };
    let keyring = Keyring { seals: vec![[3; 32]], derived: vec![[1; 16]] };
    let name = "n".repeat(255);
    let node = |key| SnapshotFile::new(directory.path(), Identity::new(&name, Some(&name), u64::MAX, key), 1000);
    let first = node(&[1; 16]);
    first.write(&first.identity().with_origin(&origin, u64::MAX, &keyring), slices().into_iter(), || true).unwrap();
    assert_eq!(peek(directory.path(), Some(&name)).unwrap().hash_key(&keyring), Some([2; 16]));
    assert_eq!(node(&[2; 16]).restore(&mut Vec::new(), |_| Ok((1, 0))).unwrap().lineage(), Some((lineage, u64::MAX)));
}

#[test]
fn a_snapshot_of_a_table_that_was_replaced_meanwhile_leaves_the_last_one() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = snapshots(directory.path());
    write(&snapshots, slices().into_iter());
    assert!(!snapshots.write(&identity(), std::iter::empty(), || false).unwrap());
    assert_eq!((found(&snapshots), names(directory.path())), (slices(), vec![FILE.to_owned()]));
    assert_eq!(snapshots.written().written, 1);
}

#[test]
fn in_a_new_directory_only_a_snapshot_that_the_node_does_not_know_is_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    let run = |incarnation| SnapshotFile::new(directory.path(), Identity::new("a", None, incarnation, &[1; 16]), 1000);
    write(&run(1), slices().into_iter());
    let (second, third) = (run(2), run(3));
    assert_eq!(found(&second), slices());
    for _ in 0..2 {
        second.note_new_directory();
        write(&second, slices().into_iter());
        assert_eq!(names(directory.path()), [FILE]);
    }
    let unread = fs::read(directory.path().join(FILE)).unwrap();
    third.note_new_directory();
    write(&third, std::iter::empty());
    assert_eq!(fs::read(directory.path().join(format!("{FILE}.unreadable"))).unwrap(), unread);
}
