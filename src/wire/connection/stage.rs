//! The stages of a connection attempt, which explain where it stalled.

/// The stage that a connection attempt has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Default)]
pub enum ConnectStage {
    /// The broker has not accepted the connection yet.
    #[default]
    Connecting,
    /// Connecting and logging in to the SOCKS5 proxy.
    ReachingProxy,
    /// The SOCKS5 proxy is connecting to the broker.
    Tunneling,
    /// The broker has accepted the connection, and the TLS handshake is in progress.
    Handshaking,
    /// Waiting for the response to the initial ApiVersions request.
    RequestingApiVersions,
    /// SASL authentication is in progress.
    LoggingIn,
}

impl ConnectStage {
    /// Describes a broker that stops responding at this stage, with the likely cause, for use in an error message.
    pub fn describe_silence(self) -> &'static str {
        match self {
            ConnectStage::Connecting => "it has not responded yet",
            ConnectStage::ReachingProxy => "the SOCKS5 proxy has not responded: check socks5.proxy",
            ConnectStage::Tunneling => "the SOCKS5 proxy is running, but has not reached this address yet",
            ConnectStage::Handshaking => {
                "it accepted the connection but did not respond to the TLS handshake: check that the broker is \
                 responsive and that this port uses TLS"
            }
            ConnectStage::LoggingIn => "it did not respond to the authentication request",
            ConnectStage::RequestingApiVersions => {
                "it accepted the connection but did not respond: check that it is a responsive Kafka broker, and \
                 whether it requires TLS"
            }
        }
    }
}
