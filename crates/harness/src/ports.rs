//! Finds ports for servers that can't choose a free one themselves.

use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// Returns a port that is free for TCP and UDP.
///
/// The port is below the range from which the system assigns ports, so no connection takes it before its server starts.
/// The tests of the clients run at the same time, and use the ports from 20,000 on. No port is returned twice, because
/// the clients of a killed server would reach the server of another test there.
pub fn free_port() -> u16 {
    static TRIED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let is_free = |port: &u16| {
        // The socket does not listen. A process that another test is starting may hold a copy of it for a moment, and
        // a listening copy would block the port.
        let address = SocketAddr::from(([127, 0, 0, 1], *port));
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        TRIED.lock().unwrap().insert(*port) && socket.bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    };
    std::iter::repeat_with(|| rand::random_range(10_000..20_000)).find(is_free).unwrap()
}
