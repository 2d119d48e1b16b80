//! The load generator of `tests/benchmark/run`: HTTP over TCP or a Unix socket, with or without pipelining.
//!
//! `load TARGET CONNECTIONS PIPELINE SECONDS PATH BODY...` sends the bodies in turn with POST, PIPELINE of them at once
//! on each connection. It prints how many requests were answered with 200 and how many were not.
//!
//! If a response has a lease, the connection releases that next. Only the release counts then.

use std::error::Error;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;

/// The results of one connection.
#[derive(Default)]
struct Tally {
    good: u64,
    bad: u64,
}

struct Job {
    requests: Vec<String>,
    takes_leases: bool,
    pipeline: usize,
    until: Instant,
}

/// The length of the answer at the start of `bytes`, and whether its status is 200. `None` if it is incomplete.
fn read_response(bytes: &[u8]) -> Option<(usize, bool)> {
    let head = bytes.windows(4).position(|w| w == b"\r\n\r\n")?;
    let text = std::str::from_utf8(&bytes[..head]).ok()?;
    let lengths =
        text.lines().filter_map(|l| l.split_once(':')).filter(|(n, _)| n.eq_ignore_ascii_case("content-length"));
    let length: usize = lengths.map(|(_, v)| v).next_back().and_then(|v| v.trim().parse().ok()).unwrap_or(0);
    let whole = head + 4 + length;
    (bytes.len() >= whole).then(|| (whole, text.starts_with("HTTP/1.1 200")))
}

/// The request that releases the lease in a response, if it has just been granted.
fn release(response: &[u8]) -> Option<String> {
    let (_, rest) = std::str::from_utf8(response).ok()?.split_once(r#","lease":""#)?;
    Some(format!("DELETE /v1/leases/{} HTTP/1.1\r\nhost: x\r\n\r\n", rest.split_once('"')?.0))
}

async fn run<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, job: &Job, start: usize) -> std::io::Result<Tally> {
    let mut tally = Tally::default();
    let mut next = start;
    let mut input = vec![0; 256 << 10];
    let mut filled = 0;
    let mut out = String::new();
    while Instant::now() < job.until {
        for _ in 0..job.pipeline {
            out.push_str(&job.requests[next % job.requests.len()]);
            next += 1;
        }
        stream.write_all(out.as_bytes()).await?;
        out.clear();
        let mut pending = job.pipeline;
        while pending > 0 {
            let n = stream.read(&mut input[filled..]).await?;
            if n == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            filled += n;
            let mut at = 0;
            while let Some((length, good)) = read_response(&input[at..filled]) {
                let response = &input[at..at + length];
                at += length;
                if let Some(release) = job.takes_leases.then(|| release(response)).flatten() {
                    out.push_str(&release);
                    continue;
                }
                // a denied lease has status 200, too
                let is_good = good && (!job.takes_leases || response.windows(10).any(|text| text == b"\"released\""));
                *(if is_good { &mut tally.good } else { &mut tally.bad }) += 1;
                pending -= 1;
            }
            if !out.is_empty() {
                stream.write_all(std::mem::take(&mut out).as_bytes()).await?;
            }
            input.copy_within(at..filled, 0);
            filled -= at;
        }
    }
    Ok(tally)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [target, connections, pipeline, seconds, path, bodies @ ..] = args.as_slice() else {
        return Err("load TARGET CONNECTIONS PIPELINE SECONDS PATH BODY...".into());
    };
    let mut requests = Vec::new();
    for body in bodies {
        let mut request = String::new();
        let length = body.len();
        write!(
            request,
            "POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        )?;
        requests.push(request);
    }
    let until = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
    let job: &'static Job =
        Box::leak(Box::new(Job { requests, takes_leases: path == "/v1/leases", pipeline: pipeline.parse()?, until }));
    let mut running = JoinSet::new();
    for i in 0..connections.parse::<usize>()? {
        let target = target.clone();
        running.spawn(async move {
            // each connection starts with a different key
            let start = i * 7919;
            if target.contains('/') {
                run(UnixStream::connect(target).await?, job, start).await
            } else {
                let stream = TcpStream::connect(target).await?;
                stream.set_nodelay(true)?;
                run(stream, job, start).await
            }
        });
    }
    let mut all = Tally::default();
    while let Some(tally) = running.join_next().await {
        let tally = tally??;
        all.good += tally.good;
        all.bad += tally.bad;
    }
    println!("{} {}", all.good, all.bad);
    Ok(())
}
