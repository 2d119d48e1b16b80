//! A relay between a client and the daemon, which shows what the client sends.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use spillgate_client::{Client, Unavailable};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::{DEADLINE, Daemon, TOKEN};

/// A relay on a free port. It ends with the runtime.
pub struct Relay {
    pub url: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    accepted: AtomicUsize,
    open: AtomicUsize,
    /// What each read from a client has returned.
    reads: Mutex<Vec<String>>,
    cuts: AtomicBool,
}

impl Relay {
    /// Starts a relay that passes responses on after `delay`.
    pub async fn to(daemon: &Daemon, delay: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self { url: format!("http://{}", listener.local_addr().unwrap()), state: Arc::default() };
        let (state, address) = (relay.state.clone(), daemon.address().to_owned());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                state.accepted.fetch_add(1, SeqCst);
                state.open.fetch_add(1, SeqCst);
                tokio::spawn(state.clone().pass(client, TcpStream::connect(&address).await.unwrap(), delay));
            }
        });
        relay
    }

    /// Like [`Daemon::client`], through the relay.
    pub fn client(&self) -> Client {
        Client::new(&self.url).unwrap().token(TOKEN).timeout(DEADLINE / 2).unavailable(Unavailable::Error)
    }

    /// How many connections there have been.
    pub fn accepted(&self) -> usize {
        self.state.accepted.load(SeqCst)
    }

    /// How many connections are open.
    pub fn open(&self) -> usize {
        self.state.open.load(SeqCst)
    }

    /// How often `text` is in each read that has it.
    pub fn requests(&self, text: &str) -> Vec<usize> {
        let reads = self.state.reads.lock().unwrap();
        reads.iter().map(|read| read.matches(text).count()).filter(|count| *count > 0).collect()
    }

    /// Closes the connection of the next response, instead of passing the response on.
    pub fn cut(&self) {
        self.state.cuts.store(true, SeqCst);
    }
}

impl State {
    async fn pass(self: Arc<Self>, client: TcpStream, daemon: TcpStream, delay: Duration) {
        let ((mut from_client, mut to_client), (mut from_daemon, mut to_daemon)) =
            (client.into_split(), daemon.into_split());
        let requests = async {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(n @ 1..) = from_client.read(&mut bytes).await {
                self.reads.lock().unwrap().push(String::from_utf8_lossy(&bytes[..n]).into_owned());
                drop(to_daemon.write_all(&bytes[..n]).await);
            }
            drop(to_daemon);
        };
        let responses = async {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(n @ 1..) = from_daemon.read(&mut bytes).await
                && !self.cuts.swap(false, SeqCst)
            {
                tokio::time::sleep(delay).await;
                drop(to_client.write_all(&bytes[..n]).await);
            }
            drop(to_client);
        };
        tokio::join!(requests, responses);
        self.open.fetch_sub(1, SeqCst);
    }
}
