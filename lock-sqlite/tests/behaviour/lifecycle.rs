//! What happens to a lock file over time: reboots, deletion, replacement and other users.

#![cfg(target_os = "linux")]
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use lock_core::{ErrorKind, LockClient, LockGuard};
use lock_sqlite::SqliteProvider;
use rusqlite::Connection;

const HOUR: Duration = Duration::from_hours(1);

/// The ID of the user `nobody` and of its group.
const NOBODY: u32 = 65534;

async fn client(path: &Path) -> LockClient {
    LockClient::new(SqliteProvider::open(path).await.unwrap())
}

async fn hold(locks: &LockClient, key: &str) -> LockGuard {
    locks.lock(key).ttl(HOUR).try_acquire().await.unwrap()
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", path.display()).into()
}

/// Returns the database path if this process was started by [`run_child`].
fn child_path() -> Option<PathBuf> {
    std::env::var_os("LOCK_SQLITE_CHILD").map(PathBuf::from)
}

/// Runs this test binary by a path that works even if its directory is private.
fn this_program() -> Command {
    Command::new("/proc/self/exe")
}

/// Runs `test` again through `command`, where [`child_path`] tells it to play the other process.
fn run_child(command: &mut Command, test: &str, path: &Path) {
    let command = command
        .args(["--exact", &format!("lifecycle::{test}"), "--include-ignored"])
        .current_dir("/");
    let output = command.env("LOCK_SQLITE_CHILD", path).output().unwrap();
    let passed = String::from_utf8_lossy(&output.stdout).contains("1 passed");
    assert!(output.status.success() && passed, "{output:?}");
}

/// Makes matching records look as if they were written before the last boot, `ago` in the past.
fn reboot(path: &Path, names: &str, ago: Duration) {
    let age = "UPDATE lock_records SET boot = 'earlier', record = json_replace(record,
        '$.era', 'earlier', '$.fencing', json_extract(record, '$.fencing') - ?1,
        '$.anchor.day', json_extract(record, '$.anchor.day') - ?1) WHERE name LIKE ?2";
    let micros = i64::try_from(ago.as_micros()).unwrap();
    Connection::open(path).unwrap().execute(age, (micros, names)).unwrap();
}

/// Covers T1, T2.
#[tokio::test]
async fn reboot_keeps_live_leases_and_does_not_revive_expired_ones() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let locks = client(&path).await;
    let expired = hold(&locks, "expired").await;
    let _live = locks.lock("live").ttl(20 * HOUR).try_acquire().await.unwrap();
    reboot(&path, "%", 8 * HOUR);

    assert!(locks.inspect("expired").await.unwrap().is_free());
    assert!(expired.renew().await.unwrap_err().is_lost());
    let left = locks.inspect("live").await.unwrap().holders()[0].remaining().unwrap();
    assert!(11 * HOUR < left && left <= 12 * HOUR, "{left:?}");
}

/// The host is never up for a whole day, the idle records sort between many that are in use, and
/// each process exits as soon as it can.
///
/// Covers G5.
#[test]
fn short_lived_processes_delete_records_from_an_earlier_boot() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let run = |prefix: &str, keys: usize| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let locks = client(&path).await;
            for number in 0..keys {
                let guard = locks.lock(format!("{prefix}{number}")).acquire().await.unwrap();
                guard.release().await.unwrap();
            }
        });
    };
    run("busy", 100);
    run("idle", 20);
    run("used", 100);
    let file = Connection::open(&path).unwrap();
    reboot(&path, "idle%", 25 * HOUR);
    let count = |sql| file.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();

    // Each process reaches a given record with a probability of about 0.3.
    for _ in 0..200 {
        run("busy", 1);
        if count("SELECT count(*) FROM lock_records WHERE name LIKE 'idle%'") == 0 {
            break;
        }
    }
    assert_eq!(count("SELECT count(*) FROM lock_records WHERE name NOT LIKE 'idle%'"), 200);
    assert_eq!(count("SELECT count(*) FROM lock_records"), 200);
}

/// Another process takes the key from the new file while the holder still has the old one open.
///
/// Covers R-6.
#[tokio::test]
async fn holder_notices_a_deleted_or_replaced_file() {
    const TEST: &str = "holder_notices_a_deleted_or_replaced_file";
    if let Some(path) = child_path() {
        return std::mem::forget(hold(&client(&path).await, "k").await);
    }
    type Change = fn(&Path);
    let changes: [(&str, Change); 5] = [
        ("directory recreated", |path| {
            let directory = path.parent().unwrap().canonicalize().unwrap();
            fs::remove_dir_all(&directory).unwrap();
            fs::create_dir(&directory).unwrap();
        }),
        ("link to the directory changed", |path| {
            let link = path.parent().unwrap();
            fs::create_dir(link.with_file_name("second")).unwrap();
            fs::remove_file(link).unwrap();
            symlink("second", link).unwrap();
        }),
        ("only the database deleted", |path| fs::remove_file(path).unwrap()),
        ("only the side files deleted", |path| {
            fs::remove_file(with_suffix(path, "-wal")).unwrap();
            fs::remove_file(with_suffix(path, "-shm")).unwrap();
        }),
        ("backup restored", |path| {
            fs::remove_file(with_suffix(path, "-wal")).unwrap();
            fs::remove_file(with_suffix(path, "-shm")).unwrap();
            fs::rename(with_suffix(path, ".backup"), path).unwrap();
        }),
    ];
    for (what, change) in changes {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("first")).unwrap();
        symlink("first", directory.path().join("current")).unwrap();
        let path = directory.path().join("current/locks.db");
        drop(client(&path).await);
        fs::copy(&path, with_suffix(&path, ".backup")).unwrap();
        let locks = client(&path).await;
        let guard = hold(&locks, "k").await;

        change(&path);
        run_child(&mut this_program(), TEST, &path);
        let renewal = guard.renew().await;
        assert!(renewal.as_ref().is_err_and(|error| error.is_lost()), "{what}: {renewal:?}");
        assert!(!locks.inspect("k").await.unwrap().is_free(), "{what}: the new holder is missing");
    }
}

/// The copy inherits the log, so a holder that kept the old file open would seem to work until it
/// checkpointed the log into that file.
///
/// Covers E1.
#[tokio::test]
async fn holder_follows_a_copy_renamed_over_the_file() {
    const TEST: &str = "holder_follows_a_copy_renamed_over_the_file";
    if let Some(path) = child_path() {
        let attempt = client(&path).await.lock("k").try_acquire().await;
        return assert!(attempt.unwrap_err().is_held_by_another());
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let copy = directory.path().join("copy.db");
    drop(client(&path).await);
    fs::copy(&path, &copy).unwrap();
    let locks = client(&path).await;

    fs::rename(&copy, &path).unwrap();
    let _guard = hold(&locks, "k").await;
    // SQLite checkpoints after a thousand pages, and each cycle writes at least two.
    for _ in 0..550 {
        locks.lock("other").acquire().await.unwrap().release().await.unwrap();
    }
    run_child(&mut this_program(), TEST, &path);
}

/// Closing the old connections late would drop the locks that the new ones hold on the same index.
#[tokio::test]
async fn idle_provider_does_not_disturb_one_that_reopened_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let copy = directory.path().join("copy.db");
    drop(client(&path).await);
    fs::copy(&path, &copy).unwrap();
    let locks = client(&path).await;
    let idle = client(&path).await;

    fs::rename(&copy, &path).unwrap();
    let _guard = hold(&locks, "k").await;
    // Reads have a separate connection, which would otherwise keep the old index open.
    assert!(!locks.inspect("k").await.unwrap().is_free());
    drop(idle);
    let index = format!(":{} ", fs::metadata(with_suffix(&path, "-shm")).unwrap().ino());
    let is_locked = |descriptor: PathBuf| {
        let info = fs::read_to_string(descriptor).unwrap_or_default();
        info.lines().any(|line| line.starts_with("lock:") && line.contains(&index))
    };
    assert!(fs::read_dir("/proc/self/fdinfo").unwrap().flatten().any(|fd| is_locked(fd.path())));
}

/// Root ignores permissions, so it plays the second user as `nobody`.
///
/// Covers W3.
#[tokio::test]
async fn user_without_write_permission_leaves_nothing_behind() {
    const TEST: &str = "user_without_write_permission_leaves_nothing_behind";
    if let Some(path) = child_path() {
        let error = SqliteProvider::open(path).await.unwrap_err();
        return assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    drop(client(&path).await);
    fs::set_permissions(directory.path(), Permissions::from_mode(0o777)).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o444)).unwrap();

    let mut command = this_program();
    if fs::metadata(&path).unwrap().uid() == 0 {
        command.uid(NOBODY).gid(NOBODY);
    }
    run_child(&mut command, TEST, &path);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn new_files_follow_the_umask() {
    if let Some(path) = child_path() {
        let _locks = client(&path).await;
        for suffix in ["", "-wal", "-shm"] {
            let mode = fs::metadata(with_suffix(&path, suffix)).unwrap().mode() & 0o777;
            assert_eq!(mode, 0o660, "locks.db{suffix} has mode {mode:o}");
        }
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"umask 007; exec "$0" "$@""#]).arg(std::env::current_exe().unwrap());
    run_child(&mut shell, "new_files_follow_the_umask", &directory.path().join("locks.db"));
}

/// The directory lacks the setgid bit, so the side files start out in their creator's own group.
#[tokio::test]
#[ignore = "needs root"]
async fn group_members_share_a_file() {
    const GROUP: u32 = 4242;
    if let Some(path) = child_path() {
        let locks = client(&path).await;
        let _guard = hold(&locks, "k").await;
        for suffix in ["-wal", "-shm"] {
            assert_eq!(fs::metadata(with_suffix(&path, suffix)).unwrap().gid(), GROUP);
        }
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    drop(client(&path).await);
    for (path, mode) in [(directory.path(), 0o770), (&path, 0o660)] {
        chown(path, None, Some(GROUP)).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    let mut member = Command::new("setpriv");
    member.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
    member.arg(format!("--groups={GROUP}")).arg(std::env::current_exe().unwrap());
    run_child(&mut member, "group_members_share_a_file", &path);
}

/// Covers T1.
#[tokio::test]
#[ignore = "needs permission to create user and time namespaces"]
async fn time_namespaces_share_the_hosts_clock() {
    if let Some(path) = child_path() {
        let error = client(&path).await.lock("k").try_acquire().await.unwrap_err();
        return assert!(error.is_held_by_another(), "{error}");
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let _guard = hold(&client(&path).await, "k").await;
    let file = Connection::open(&path).unwrap();
    let read = "SELECT record FROM lock_records";
    let record = || file.query_row(read, [], |row| row.get::<_, String>(0)).unwrap();
    let before = record();

    for offset in ["86400", "-1"] {
        let mut shifted = Command::new("unshare");
        shifted.args(["--map-root-user", "--fork", "--time", "--boottime", offset]);
        shifted.arg(std::env::current_exe().unwrap());
        run_child(&mut shifted, "time_namespaces_share_the_hosts_clock", &path);
        assert_eq!(record(), before, "the waiter restarted the lease");
    }
}
