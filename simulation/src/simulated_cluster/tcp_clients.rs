//! Both ends of the [simulated TCP route](crate::revision::tcp_routes), on the operator's host: a server that
//! echoes, and clients that keep a connection open for some seconds and ping through it.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::operator::Operator;
use crate::history::event::Event;
use crate::machine::addresses::{DATABASE_PORT, HostNumber, OPERATOR, TCP_PORT};

/// More than any generated limit.
const CLIENTS: u64 = 6;
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The pings of consecutive connections. The longest outlasts the slot of a node that is cut off. Their
/// number shares no factor with 3, 5 or 7 nodes, so every node gets each length.
const PINGS: [u32; 8] = [2, 28, 5, 1, 16, 3, 24, 8];
/// For a node that has lost its power or is paused.
const ECHO_TIMEOUT: Duration = Duration::from_secs(8);

impl Operator {
    pub(super) async fn use_tcp_route(self) {
        if self.setup.gateway.iter().all(|revision| revision.connection_limit().is_none()) {
            return;
        }

        let listener = self.network.listen(OPERATOR, DATABASE_PORT).expect("the port has no other use");
        for client in 0..CLIENTS {
            tokio::spawn(self.clone().reconnect(client));
        }
        loop {
            let (stream, ..) = listener.accept().await;
            tokio::spawn(async move {
                let (mut from, mut to) = tokio::io::split(stream);
                // The client notices a failure.
                let _ = tokio::io::copy(&mut from, &mut to).await;
            });
        }
    }

    async fn reconnect(self, client: u64) {
        for turn in 0..u64::MAX {
            let place = (client + turn) as usize;
            let connection = turn * CLIENTS + client;
            // Rejected and broken connections are ordinary here.
            let _ = self.ping(self.member(place), connection, PINGS[place % PINGS.len()]).await;
            sleep(PING_INTERVAL).await;
        }
    }

    async fn ping(&self, node: HostNumber, connection: u64, pings: u32) -> io::Result<()> {
        let mut stream = timeout(ECHO_TIMEOUT, self.network.connect(OPERATOR, node, TCP_PORT)).await??;
        for _ in 0..pings {
            self.recorder.record(Event::TcpPingSent { connection });
            stream.write_all(b"?").await?;
            timeout(ECHO_TIMEOUT, stream.read_u8()).await??;
            self.recorder.record(Event::TcpPingEchoed { connection, node });
            sleep(PING_INTERVAL).await;
        }
        Ok(())
    }
}
