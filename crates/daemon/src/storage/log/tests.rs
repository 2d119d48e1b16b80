use super::*;
use crate::storage::unusable::Cause;

const CHANGES: [&str; 3] = ["one", "two", "three"];

/// A log with the [`CHANGES`].
fn written(directory: &Path) -> Log {
    let mut log = Log::new(directory, Kind::Usage);
    log.rewrite(&"head", [CHANGES[0].into()]).unwrap();
    log.append(&[CHANGES[1].into(), CHANGES[2].into()]).unwrap();
    log.settle().unwrap();
    log
}

fn read(directory: &Path) -> Result<(Vec<String>, Option<End>), Cause> {
    let mut changes = Vec::new();
    let end = Reader::open(directory, Kind::Usage)?.unwrap().read(|change| {
        changes.push(String::from_utf8_lossy(&change).into_owned());
        Ok(())
    })?;
    Ok((changes, end))
}

fn status(directory: &Path) -> LogStatus {
    Reader::open(directory, Kind::Usage).unwrap().unwrap().status.unwrap()
}

#[test]
fn the_format_of_a_log_is_fixed() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = Log::new(directory.path(), Kind::Usage);
    log.rewrite(&7, [b"abc".to_vec()]).unwrap();

    let frame = |content: &[u8]| {
        let length = (content.len() as u32).to_le_bytes();
        [&length, &crc32fast::hash(&[&length, content].concat()).to_le_bytes(), content].concat()
    };
    let status = [&[86][..], &[0; 39]].concat();
    let expected = [b"spillgate usage 2\n".to_vec(), frame(&status), frame(b"7"), frame(b"abc")].concat();
    assert_eq!(fs::read(log.path()).unwrap(), expected);
}

#[test]
fn a_write_that_a_crash_has_cut_is_dropped_and_later_ones_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = written(directory.path());
    let synced = fs::read(log.path()).unwrap();
    let mut frame = Vec::new();
    write_frame(&mut frame, &[b'x'; 20]).unwrap();

    for (length, zeros) in (0..frame.len()).flat_map(|length| [(length, 0), (length, 40), (length, 4096)]) {
        fs::write(log.path(), [&synced, &frame[..length], &vec![0; zeros]].concat()).unwrap();
        log.resume(read(directory.path()).unwrap().1, 0);
        assert!(log.is_open());

        log.append(&[b"four".to_vec()]).unwrap();
        assert_eq!(read(directory.path()).unwrap().0, ["one", "two", "three", "four"], "{length}, {zeros}");
    }
}

#[test]
fn a_whole_change_after_the_length_in_the_head_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let path = written(directory.path()).path();
    write_frame(&mut OpenOptions::new().append(true).open(path).unwrap(), b"four").unwrap();

    assert_eq!(read(directory.path()).unwrap().0, ["one", "two", "three", "four"]);
}

#[test]
fn a_copy_that_has_taken_the_length_before_an_append_is_whole() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = written(directory.path());
    let length = log.bytes().unwrap();
    log.append(&[b"four".to_vec()]).unwrap();

    log.open().unwrap().set_len(length).unwrap();
    assert_eq!(read(directory.path()).unwrap().0, CHANGES);
}

#[test]
fn a_file_that_is_cut_or_zeroed_anywhere_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let path = written(directory.path()).path();
    let whole = fs::read(&path).unwrap();

    for length in 0..whole.len() {
        let zeroed = [&whole[..length], &vec![0; whole.len() - length]].concat();
        for damaged in [&whole[..length], &zeroed] {
            fs::write(&path, damaged).unwrap();
            assert!(read(directory.path()).is_err(), "{length}");
        }
    }
}

#[test]
fn a_damaged_length_allocates_no_more_than_the_file_has() {
    let frame = [&u32::MAX.to_le_bytes()[..], &[1; 100]].concat();

    assert!(matches!(frames::read_frame(&mut &*frame).unwrap(), frames::Next::End));
    assert!(crate::storage::files::read_up_to(&mut &*frame, usize::MAX).unwrap().capacity() < 1000);
}

#[test]
fn a_file_that_somebody_has_removed_or_cut_takes_no_changes() {
    let directory = tempfile::tempdir().unwrap();
    for harm in [|path| fs::remove_file(path), |path| fs::write(path, "short")] {
        let mut log = written(directory.path());
        harm(log.path()).unwrap();
        assert!(!log.is_open());
    }
}

#[test]
fn the_note_of_unsaved_changes_stays_until_changes_are_written() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = written(directory.path());
    let unsaved = Unsaved { since: 5, until: 7, cluster: 3 };
    log.mark_unsaved(unsaved).unwrap();
    for kind in [Kind::Keys, Kind::Snapshot] {
        assert!(!status(directory.path()).has_siblings);
        Log::new(directory.path(), kind).rewrite(&0, []).unwrap();
        log.append(&[]).unwrap();
    }
    assert_eq!((status(directory.path()).has_siblings, status(directory.path()).unsaved), (true, Some(unsaved)));

    log.append(&[b"four".to_vec()]).unwrap();
    assert_eq!(status(directory.path()).unsaved, None);
}
