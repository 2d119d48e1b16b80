//! Reads from the system how large the UDP port's receive buffer is, and how many packets it has dropped.

use std::fs;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;

use socket2::SockRef;

/// Where Linux lists the UDP sockets in this process's network namespace.
const TABLES: [&str; 2] = ["/proc/self/net/udp", "/proc/self/net/udp6"];
/// Linux returns a table page by page. If another socket closes between two pages, a line is skipped. So a table that lacks
/// the socket is read again.
const READS_MAX: usize = 8;
/// Linux doubles the requested size of a buffer, and reports the doubled size.
const REPORTED_TIMES: usize = if cfg!(target_os = "linux") { 2 } else { 1 };

/// Identifies the UDP socket without owning it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Port {
    inode: Option<u64>,
    buffer_bytes: Option<usize>,
}

impl Port {
    pub(crate) fn of(socket: &UdpSocket) -> Self {
        let inode = fs::metadata(format!("/proc/self/fd/{}", socket.as_raw_fd())).ok().map(|file| file.ino());
        let buffer_bytes = SockRef::from(socket).recv_buffer_size().ok().map(|reported| reported / REPORTED_TIMES);
        Self { inode, buffer_bytes }
    }

    /// Returns the size of the receive buffer, or `None` if it is unknown.
    pub(crate) const fn buffer_bytes(self) -> Option<usize> {
        self.buffer_bytes
    }

    /// Returns how many packets were dropped because the receive buffer was full, or `None` if the system doesn't
    /// report it.
    pub(crate) fn dropped(self) -> Option<u64> {
        let inode = self.inode?.to_string();
        let read = || TABLES.iter().find_map(|table| dropped(&fs::read_to_string(table).ok()?, &inode));

        (0..READS_MAX).find_map(|_| read())
    }
}

/// Returns the last column of the socket's line.
fn dropped(table: &str, inode: &str) -> Option<u64> {
    let of_socket = |line: &&str| line.split_whitespace().nth(9) == Some(inode);
    table.lines().find(of_socket)?.split_whitespace().next_back()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_dropped_by_a_full_receive_buffer_are_counted() {
        let (socket, sender) = (UdpSocket::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        SockRef::from(&socket).set_recv_buffer_size(4096).unwrap();
        let port = Port::of(&socket);
        assert_eq!(port.buffer_bytes(), Some(4096));
        assert_eq!(port.dropped(), cfg!(target_os = "linux").then_some(0));
        for _ in 0..1000 {
            sender.send_to(&[0; 1000], socket.local_addr().unwrap()).unwrap();
        }
        assert_eq!(port.dropped().is_some_and(|dropped| dropped > 0), cfg!(target_os = "linux"));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_drop_count_is_found_while_other_sockets_close() {
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        // their lines fill several pages
        let sockets: Vec<_> = (0..70).map(|_| bind()).collect();
        let ports: Vec<_> = sockets.iter().map(Port::of).collect();

        let missed = std::thread::scope(|scope| {
            let reader =
                scope.spawn(|| ports.iter().cycle().take(2000).filter(|port| port.dropped().is_none()).count());
            while !reader.is_finished() {
                drop([(); 8].map(|()| bind()));
            }
            reader.join().unwrap()
        });
        assert_eq!(missed, 0);
    }

    #[test]
    fn the_drop_count_is_found_by_the_inode_of_the_socket() {
        let line = |inode: u64, drops: u64| format!("1: 0:1 0:0 07 0:0 00:0 0 0 0 {inode} 2 0 {drops}\n");
        let table =
            format!("sl local rem st queue tr retr uid timeout inode ref pointer drops\n{}", line(7, 1) + &line(8, 2));
        assert_eq!((dropped(&table, "8"), dropped(&table, "1")), (Some(2), None));
    }
}
