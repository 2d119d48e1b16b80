//! Who a node is, and how it proves that: the cluster's secret, certificates, and TLS.

pub(super) mod certificate;
pub(super) mod names;
pub(super) mod secret;
pub(super) mod tls;
