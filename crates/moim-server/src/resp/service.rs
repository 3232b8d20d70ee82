//! Connects a Redis port to the connection layer.

use std::rc::Rc;

use super::redis_server::{FULL, RedisServer};
use super::settings::Port;
use crate::net::{Rejection, Service, Stream};

const TLS_REQUIRED: &str = "ERR this node requires TLS: connect with rediss:// or redis-cli --tls";

/// One of a node's Redis ports.
pub(crate) struct RedisService {
    pub(crate) server: Rc<RedisServer>,
    pub(crate) port: Port,
}

impl Service for RedisService {
    async fn serve(&self, stream: Stream) {
        self.server.serve(stream, self.port).await;
    }

    fn reject(&self, why: Rejection) -> Vec<u8> {
        self.server.count(|stats| stats.connections_refused += 1);
        let error = match why {
            Rejection::TooManyConnections => FULL,
            Rejection::TlsRequired => TLS_REQUIRED,
        };
        format!("-{error}\r\n").into()
    }
}
