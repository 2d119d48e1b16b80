//! Opens the cluster's UDP socket, and configures QUIC on it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    AckFrequencyConfig, ClientConfig, ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig, ServerConfig,
    TokioRuntime, TransportConfig, VarInt,
};
use ring::hmac;
use socket2::{Domain, Protocol, Socket, Type};

use super::congestion::CubicUnlessCutOff;
use super::socket::QuietSocket;
use crate::error::ClusterError;
use crate::identity::tls::Tls;

/// A connection on which nothing arrives for this time is lost. [`super::watchdog`] usually finds that sooner.
const IDLE_TIMEOUT: Duration = Duration::from_secs(40);
/// The time between keep-alives. Firewalls and NATs may forget a UDP flow after 30 s.
const KEEP_ALIVE: Duration = Duration::from_secs(25);
/// How many queries a peer may have open at once. Each has a stream in both directions.
const QUERIES_MAX: u32 = 8;
/// How many streams a peer may have open at once on one connection.
pub(crate) const STREAMS_MAX: u32 = 32;
/// The receive buffer holds the messages that many peers send while this process isn't scheduled.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// How many packets may arrive before an acknowledgement is due. After about 25 ms, one is sent anyway.
const ACKNOWLEDGE_EVERY: u32 = 15;
/// How much unread data a peer can make this node hold per connection: in datagrams, and in streams
/// (`RECEIVE_WINDOW_BYTES`).
const DATAGRAM_BUFFER_BYTES: usize = 1 << 20;
const RECEIVE_WINDOW_BYTES: u32 = 4 << 20;
/// How many connection attempts can wait for their handshake. Further attempts are refused.
const INCOMING_MAX: usize = 256;

/// Binds the socket. `[::]` stands for all addresses of both IP versions, or of IPv4 on a machine without IPv6.
///
/// # Errors
/// The port is taken, or this machine doesn't have the address. The error names the address.
pub(crate) fn bind(listen: SocketAddr) -> Result<UdpSocket, ClusterError> {
    match open_socket(listen) {
        Err(error) if listen.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != io::ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, listen.port()).into())
        }
        result => result.map_err(|source| ClusterError::Bind { address: listen, source }),
    }
}

fn open_socket(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    if listen.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        socket.set_only_v6(false)?;
    }
    // best effort: the system's limit may be lower, and quinn works with any size
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

/// Opens an endpoint that dials and listens on the socket. Must be called inside a tokio runtime.
///
/// # Errors
/// The runtime can't register the socket.
pub(crate) fn open(socket: UdpSocket, tls: &Tls) -> io::Result<Endpoint> {
    // A node has the same reset key in each run. After a restart, it answers a packet for an unknown connection with a
    // reset that the peer accepts. The peer then dials again instead of waiting for the idle timeout.
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &tls.reset_seed)));
    config.cid_generator(|| Box::new(RandomIds));
    // Firewalls and packet analyzers recognize QUIC by the fixed bit. RFC 9287 would allow any value.
    config.grease_quic_bit(false);
    let socket = Arc::new(QuietSocket::new(socket)?);
    Endpoint::new_with_abstract_socket(config, Some(as_server(tls)), socket, Arc::new(TokioRuntime))
}

/// Returns the configuration for a connection that a peer dials, with this node's current certificate.
pub(crate) fn as_server(tls: &Tls) -> ServerConfig {
    let mut server = ServerConfig::with_crypto(tls.crypto().server);
    // A client's address may change at any time, for example when a NAT forgets it. A server's address may not change
    // (RFC 9000, section 9).
    server.transport_config(Arc::new(transport())).migration(true).max_incoming(INCOMING_MAX);
    server
}

/// Returns the configuration for a connection that this node dials, with its current certificate.
pub(crate) fn as_client(tls: &Tls) -> ClientConfig {
    let mut client = ClientConfig::new(tls.crypto().client);
    client.transport_config(Arc::new(transport()));
    client
}

fn transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(QUERIES_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("40 s fit a QUIC integer of milliseconds")))
        .keep_alive_interval(Some(KEEP_ALIVE))
        // the first retransmission of a handshake comes after three times this value
        .initial_rtt(Duration::from_millis(100))
        .congestion_controller_factory(CubicUnlessCutOff::config())
        .ack_frequency_config(Some(acknowledgements()))
        // a starting node can merge one part of the records while the next is on its way
        .send_fairness(false)
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES);
    transport
}

/// Reduces the number of acknowledgements. Gossip flows in both directions at every tick, and carries them along. By
/// default, QUIC acknowledges every other packet, which adds many packets when there is much gossip.
fn acknowledgements() -> AckFrequencyConfig {
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(ACKNOWLEDGE_EVERY));
    acknowledgements
}

/// Random connection ids. Quinn's default ids are marked with the process, so that it ignores packets for connections
/// of an earlier run. With random ids, it answers them with a reset.
struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; 8]>())
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
