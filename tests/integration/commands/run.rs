//! `spillgate run`. A lease of `jobs` lives longer than a test, so only the command can end it.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use spillgate_harness::command::{Outcome, command, finish};
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, program, until};
use spillgate_harness::terminal::Terminal;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

const LIMITS: &str = "[[limit]]\nname = 'jobs'\nconcurrency = 1\nlease_ttl = '10m'\n\
    [[limit]]\nname = 'daily'\nrate = '1/d'\n";

/// A daemon whose address and leases survive a restart.
struct Subject(Daemon);

impl Subject {
    async fn start() -> Self {
        let (http, node) = ("unix = 's.sock'".to_owned(), "data_dir = 'data'".to_owned());
        Self(Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup { http, node, ..Setup::single(LIMITS) }).await)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.directory.path().join(name)
    }

    fn address(&self) -> String {
        format!("unix:{}", self.file("s.sock").display())
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = command(&[&["run"], args].concat());
        command.env("SPILLGATE_ADDR", self.address()).current_dir(self.0.directory.path());
        command
    }

    async fn run(&self, args: &[&str]) -> Outcome {
        finish(self.command(args)).await
    }

    /// Starts a script under `jobs`, and waits for its first line. Its input stays open until the result is dropped.
    async fn holding(&self, flags: &[&str], script: &str) -> (Child, String) {
        let args = [&["jobs", "k"], flags, &["--", "sh", "-c", script]].concat();
        let mut child = self.command(&args).stdin(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        timeout(DEADLINE, BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line)).await.unwrap().unwrap();
        (child, line.trim().to_owned())
    }

    async fn holders(&self) -> u64 {
        self.0.get("/v1/leases").await["total"].as_u64().unwrap()
    }
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_raw(child.id().unwrap().cast_signed()).unwrap(), signal).unwrap();
}

/// Waits for the end, and returns the exit code and the errors. The input stays open until then.
async fn ended(mut child: Child) -> (i32, String) {
    let _input = child.stdin.take();
    let output = timeout(DEADLINE, child.wait_with_output()).await.expect("it ends").unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

fn runs(pid: &str) -> bool {
    spillgate_harness::processes::runs(pid.parse().unwrap())
}

async fn until_gone(pid: &str) {
    until("the process has ended", async || !runs(pid)).await;
}

/// Scripts that leave `worker` behind and exit with 3: in the background, in a session of its own, and as a daemon. The
/// worker has the script's input as descriptor 3, and the script's process id in `MAIN`.
fn leaving_behind(worker: &str) -> [String; 3] {
    ["sh -c 'WORKER' &", "setsid sh -c 'WORKER' &", "(setsid sh -c 'WORKER' &) &"]
        .map(|start| format!("export MAIN=$$; exec 3<&0; {} exit 3", start.replace("WORKER", worker)))
}

#[tokio::test]
async fn the_exit_code_is_the_commands_and_the_slot_is_free_afterwards() {
    let subject = Subject::start().await;
    assert_eq!(subject.run(&["jobs", "k", "--", "printf", "%s|", "a b", "--wait"]).await.good(), "a b|--wait|");
    for (args, code, part) in [
        (&["jobs", "k", "--", "sh", "-c", "echo own >&2; exit 42"][..], 42, "own"),
        (&["jobs", "k", "--", "sh", "-c", "kill -KILL $$"], 137, ""),
        (&["jobs", "k", "--", "./none"], 127, "cannot run \"./none\""),
        (&["jobs", "k", "--", "./a.toml"], 126, "cannot run \"./a.toml\""),
        (&["job", "k", "--", "true"], 2, "unknown limit \"job\""),
        (&["jobs", "k", "--cost=2", "--", "true"], 2, "never be granted"),
        (&["jobs", "k", "--addr=unix:none.sock", "--", "true"], 2, "unix:none.sock"),
        (&["jobs", "k"], 2, "<COMMAND>"),
        // under a rate, a command that has run stays counted
        (&["daily", "k", "--", "./none"], 127, ""),
        (&["daily", "k", "-n", "--", "true"], 0, ""),
        (&["daily", "k", "-n", "--", "true"], 1, "no lease (over_limit)"),
    ] {
        subject.run(args).await.assert_fails(code, &[part]);
        assert_eq!(subject.holders().await, 0, "{args:?}");
    }
}

#[tokio::test]
async fn a_second_command_waits_or_is_not_run() {
    let subject = Subject::start().await;
    let (mut first, _) = subject.holding(&["--holder", "first"], "echo; cat; echo first >>order").await;
    assert_eq!(subject.0.get("/v1/leases").await["leases"][0]["holder"], "first");
    let second = subject.command(&["jobs", "k", "--", "sh", "-c", "echo second >>order"]).spawn().unwrap();
    for (flags, code) in [(&["--no-wait"][..], 1), (&["--wait", "100ms", "-E", "9"], 9)] {
        let args = [&["jobs", "k"], flags, &["--", "sh", "-c", "echo other >>order"]].concat();
        subject.run(&args).await.assert_fails(code, &["so the command was not run"]);
    }
    drop(first.stdin.take());
    assert_eq!((ended(first).await.0, ended(second).await.0), (0, 0));
    assert_eq!(std::fs::read_to_string(subject.file("order")).unwrap(), "first\nsecond\n");
}

#[tokio::test]
async fn signals_reach_the_command_and_its_children() {
    let subject = Subject::start().await;
    for (sent, name) in [(Signal::TERM, "TERM"), (Signal::USR1, "USR1")] {
        let script = format!("trap 'exit 7' {name}; sh -c 'echo $$; exec cat'");
        let (child, pid) = subject.holding(&[], &script).await;
        signal(&child, sent);
        assert_eq!(ended(child).await.0, 7, "{name}");
        until_gone(&pid).await;
        assert_eq!(subject.holders().await, 0);
    }
}

/// Nobody would renew its lease.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a signal at the parent's death")]
async fn the_command_ends_when_spillgate_run_is_killed() {
    let subject = Subject::start().await;
    let (mut child, pid) = subject.holding(&[], "echo $$; exec cat").await;
    let _input = child.stdin.take();
    child.kill().await.unwrap();
    until_gone(&pid).await;
}

#[tokio::test]
async fn sigterm_also_ends_a_suspended_child_of_the_command() {
    let subject = Subject::start().await;
    let (child, pid) = subject.holding(&[], "sleep 600 & kill -STOP $!; echo $!; wait").await;
    signal(&child, Signal::TERM);
    assert_eq!(ended(child).await.0, 143);
    until_gone(&pid).await;
}

#[tokio::test]
async fn on_a_terminal_the_command_reads_keys_and_gets_ctrl_c() {
    let subject = Subject::start().await;
    let script = r#"trap : INT; "$RUN" run jobs k -- sh -c 'read a; echo "got $a"; exec cat'; echo "code $?""#;
    let mut terminal = Terminal::run(script, (80, 10), &[("RUN", program()), ("SPILLGATE_ADDR", &subject.address())]);
    terminal.press("typed\n").await;
    terminal.shows(&["got typed"]).await;
    terminal.press("\x03").await;
    terminal.shows(&["code 130"]).await;
    assert_eq!(subject.holders().await, 0);
}

#[tokio::test]
async fn a_lost_lease_stops_the_command_unless_it_is_to_go_on() {
    let mut subject = Subject::start().await;
    let (child, _) = subject.holding(&["--ttl=1s"], "echo; cat").await;
    subject.0.post("/v1/reset", serde_json::json!({"limit": "jobs", "key": "k"})).await.unwrap();
    let (code, said) = ended(child).await;
    assert!(code == 75 && said.contains("the lease is lost") && said.contains("stopping the command"), "{code} {said}");

    let (mut child, _) = subject.holding(&["--ttl=1s", "--on-lost=continue"], "echo; cat; exit 5").await;
    subject.0.post("/v1/reset", serde_json::json!({"limit": "jobs", "key": "k"})).await.unwrap();
    let said = timeout(DEADLINE, BufReader::new(child.stderr.as_mut().unwrap()).lines().next_line()).await;
    assert!(said.unwrap().unwrap().unwrap().ends_with("the command goes on"));
    drop(child.stdin.take());
    assert_eq!(ended(child).await.0, 5);

    let (child, _) = subject.holding(&["--ttl=1s", "--kill-after=10ms"], "trap '' TERM; echo; cat").await;
    subject.0.kill().await;
    assert_eq!(ended(child).await.0, 75);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a subreaper")]
async fn the_lease_is_held_until_all_processes_of_the_command_have_ended() {
    let subject = Subject::start().await;
    for script in leaving_behind("echo $MAIN; exec cat <&3") {
        let (mut child, main) = subject.holding(&[], &script).await;
        until_gone(&main).await;
        subject.run(&["jobs", "k", "--wait=200ms", "--", "true"]).await.assert_fails(1, &["no lease"]);
        drop(child.stdin.take());
        assert_eq!(ended(child).await, (3, String::new()), "{script}");
        assert_eq!(subject.holders().await, 0);
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a subreaper")]
async fn signals_reach_the_processes_that_outlive_the_command() {
    let subject = Subject::start().await;
    for script in leaving_behind("echo $MAIN; exec cat <&3") {
        for sent in [Signal::TERM, Signal::INT] {
            let (child, main) = subject.holding(&[], &script).await;
            until("the command is reaped", async || !std::fs::exists(format!("/proc/{main}")).unwrap()).await;
            signal(&child, sent);
            assert_eq!(ended(child).await.0, 3, "{script}");
        }
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a subreaper")]
async fn a_lost_lease_kills_all_processes_of_the_command() {
    let subject = Subject::start().await;
    let stubborn = r#"trap "" TERM; echo $$; cat <&3"#;
    for script in leaving_behind(stubborn).into_iter().chain([format!("exec 3<&0; sh -c '{stubborn}'; true")]) {
        let (mut child, worker) = subject.holding(&["--ttl=3s", "--kill-after=10ms"], &script).await;
        let _input = child.stdin.take();
        subject.0.post("/v1/reset", serde_json::json!({"limit": "jobs", "key": "k"})).await.unwrap();
        assert_eq!(timeout(DEADLINE, child.wait()).await.unwrap().unwrap().code(), Some(75), "{script}");
        assert!(!runs(&worker), "{script}");
    }
}

/// A shell leaves such a child to `spillgate run ... > >(tee log)`.
#[tokio::test]
async fn a_child_from_before_the_command_is_neither_awaited_nor_killed() {
    let subject = Subject::start().await;
    let script = r#"exec 3<&0; cat <&3 & echo $!; exec "$0" run jobs k -- sh -c 'kill $PPID; exec cat'"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, program()]).env("SPILLGATE_ADDR", subject.address());
    let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let _input = child.stdin.take();
    assert_eq!(timeout(DEADLINE, child.wait()).await.unwrap().unwrap().code(), Some(143));
    let earlier = BufReader::new(child.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    assert!(runs(&earlier));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a subreaper")]
async fn on_a_terminal_ctrl_c_stops_the_processes_that_outlive_the_command() {
    let subject = Subject::start().await;
    // these processes end with the test, which removes the socket
    let worker = "while test -e $SOCKET; do sleep 0.1; done";
    let socket = subject.file("s.sock").display().to_string();
    for command in leaving_behind(worker) {
        let script = r#"trap : INT; "$RUN" run jobs k -- sh -c "$COMMAND"; echo "code $?""#;
        let address = subject.address();
        let variables = [("RUN", program()), ("SPILLGATE_ADDR", &address), ("COMMAND", &command), ("SOCKET", &socket)];
        let mut terminal = Terminal::run(script, (200, 10), &variables);
        terminal.shows(&["still hold the lease"]).await;
        terminal.press("\x03").await;
        terminal.shows(&["code 3"]).await;
        assert_eq!(subject.holders().await, 0);
    }
}

#[tokio::test]
async fn a_command_keeps_its_lease_while_the_daemon_restarts() {
    let mut subject = Subject::start().await;
    let (mut child, _) = subject.holding(&[], "echo; cat").await;
    subject.0.stop().await;
    let subject = Subject(subject.0.restart().await);
    until("it is ready", async || subject.0.ready().await).await;
    subject.run(&["jobs", "k", "-n", "--", "true"]).await.assert_fails(1, &[]);
    drop(child.stdin.take());
    assert_eq!(ended(child).await, (0, String::new()));
    assert_eq!(subject.holders().await, 0);
}

#[tokio::test]
async fn a_waiting_command_earns_no_ban_and_waits_while_the_concurrency_is_0() {
    let limit = "[[limit]]\nname = 'jobs'\nconcurrency = 1\nban = { after = 1, for = '1h' }\n";
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(limit)).await;
    let spillgate = |args: &[&str]| {
        let mut command = command(args);
        command.env("SPILLGATE_ADDR", format!("http://{}", daemon.http));
        command
    };
    let set = async |concurrency| finish(spillgate(&["key", "set", "jobs", "k", "--concurrency", concurrency])).await;
    assert_eq!(set("0").await.code, 0);
    finish(spillgate(&["run", "jobs", "k", "--wait", "1s", "--", "true"])).await.assert_fails(1, &["(over_limit)"]);
    let args = ["run", "jobs", "k", "--holder", "nightly", "--", "cat"];
    let mut child = spillgate(&args).stdin(Stdio::piped()).spawn().unwrap();
    until("it waits", async || daemon.get("/v1/keys/jobs/k").await["waiting"] == 1).await;
    assert_eq!(set("1").await.code, 0);
    let list = async |key| finish(spillgate(&["lease", "list", "jobs", key])).await;
    until("it is listed", async || list("k").await.good().contains("nightly")).await;
    assert!(!list("other").await.good().contains("nightly"));
    drop(child.stdin.take());
    assert_eq!(ended(child).await.0, 0);
}
