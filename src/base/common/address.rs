//! Network addresses whose host may be a name.

use std::fmt;
use std::net::SocketAddr;

/// A host name or IP address, and a port. Displays as `host:port`, with an IPv6 address in brackets.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl HostPort {
    /// Creates an address. An IPv6 `host` has no brackets.
    pub fn new(host: impl Into<String>, port: u16) -> HostPort {
        HostPort { host: host.into(), port }
    }

    /// Parses `host:port` or `[v6]:port`. Returns `None` unless the address can be connected to, so the host must not
    /// be empty and the port must not be 0.
    pub fn parse(text: &str) -> Option<HostPort> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(host);
        let port = port.parse().ok()?;
        (!host.is_empty() && port > 0).then(|| HostPort::new(host, port))
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> HostPort {
        HostPort::new(address.ip().to_string(), address.port())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostPort { host, port } = self;
        if host.contains(':') && !host.starts_with('[') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ipv6_hosts_are_displayed_in_brackets() {
        assert_eq!(HostPort::new("::1", 9092).to_string(), "[::1]:9092");
        assert_eq!(HostPort::new("[::1]", 9092).to_string(), "[::1]:9092");
        assert_eq!(HostPort::new("127.0.0.1", 9092).to_string(), "127.0.0.1:9092");
        assert_eq!(HostPort::new("kafka", 9092).to_string(), "kafka:9092");
    }

    #[test]
    fn parse_requires_a_host_and_a_port() {
        assert_eq!(HostPort::parse("[::1]:9092"), Some(HostPort::new("::1", 9092)));
        assert_eq!(HostPort::parse("kafka:9092"), Some(HostPort::new("kafka", 9092)));
        for invalid in ["", "kafka", ":9092", "[]:9092", "kafka:0", "kafka:65536"] {
            assert_eq!(HostPort::parse(invalid), None, "{invalid}");
        }
    }
}
