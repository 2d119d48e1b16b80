use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, mpsc};

use super::*;

const NEVER: Pauses = Pauses { usual: Duration::from_secs(3600), after_failure: Duration::from_secs(3600) };
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

async fn open(path: &Path) -> Result<Arc<DataDir>, InUse> {
    let directory = Arc::new(DataDir::new(path));
    directory.open(DataDir::check_writable).await.map(|()| directory)
}

#[tokio::test(start_paused = true)]
async fn only_one_process_can_lock_a_data_directory() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data/a");
    let first = open(&directory).await.unwrap();
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    let second = open(&directory).await.unwrap_err().to_string();
    assert!(second.contains("in use by another process"), "{second}");
    drop(first);
    open(&directory).await.unwrap();
    let file = parent.path().join("file");
    fs::write(&file, "").unwrap();
    assert!(open(&file).await.unwrap_err().to_string().contains("can't be used"));
}

/// On NFS, another machine's lock shows only on the file.
#[tokio::test(start_paused = true)]
async fn a_directory_whose_lock_file_is_locked_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let file = File::create(directory.path().join("spillgate.lock")).unwrap();
    file.lock().unwrap();

    assert!(is_locked(directory.path()));
    assert!(matches!(open(directory.path()).await, Err(InUse::Taken(_))));
}

/// A disk can't be mounted read-only while a file on it is open for writing.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn the_lock_file_is_not_open_for_writing() {
    let directory = tempfile::tempdir().unwrap();
    let _open = open(directory.path()).await.unwrap();

    let lock = directory.path().canonicalize().unwrap().join("spillgate.lock");
    let mut descriptors = fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
    let descriptor = descriptors.find(|path| fs::read_link(path).is_ok_and(|target| target == lock)).unwrap();
    assert_eq!(descriptor.symlink_metadata().unwrap().permissions().mode() & 0o200, 0);
}

/// A node may start while the previous process writes its last snapshot. That process must find its file unchanged.
#[tokio::test(start_paused = true)]
async fn waiting_for_a_directory_leaves_an_unfinished_snapshot_alone() {
    let directory = tempfile::tempdir().unwrap();
    let _first = open(directory.path()).await.unwrap();
    let under_way = directory.path().join("spillgate.snapshot.tmp");
    fs::write(&under_way, b"begun").unwrap();
    open(directory.path()).await.unwrap_err();
    assert_eq!(fs::read(&under_way).unwrap(), b"begun");
}

#[tokio::test]
async fn nothing_is_written_to_a_directory_that_another_process_has_taken_meanwhile() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let (first, mut rounds) = (open(&path).await.unwrap(), Vec::new());
    let mut run = || {
        first.run_round(DataPart::Usage, |is_new| {
            rounds.push(is_new);
            Ok(())
        })
    };
    assert!(run());
    fs::remove_dir_all(&path).unwrap();
    let second = open(&path).await.unwrap();
    assert!(!run() && first.trouble().unwrap().contains("in use by another process"));
    drop(second);
    assert!(run() && run());
    assert_eq!((rounds, first.trouble(), first.failures(DataPart::Usage)), (vec![false, true, false], None, 1));
}

#[tokio::test]
async fn a_hanging_write_times_out_and_a_later_write_returns_its_own_result() {
    let parent = tempfile::tempdir().unwrap();
    let directory = open(parent.path()).await.unwrap();
    let (results, next) = mpsc::channel();
    let writer = Writer::start(&directory, DataPart::Records, NEVER, move |_| next.recv().unwrap()).unwrap();
    assert!(!writer.write(Duration::from_millis(10)));
    // the first result ends the round that hangs, which has begun too early for the next caller
    results.send(Ok(())).unwrap();
    results.send(Err(io::Error::other("full"))).unwrap();
    assert!(!writer.write(LONG_TIMEOUT) && directory.is_failing(DataPart::Records));
    results.send(Ok(())).unwrap();
    assert!(writer.write(LONG_TIMEOUT) && !directory.is_failing(DataPart::Records));
}
