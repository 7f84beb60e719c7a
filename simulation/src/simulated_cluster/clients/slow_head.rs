//! Clients that never finish their request headers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Client;
use crate::history::event::Event;
use crate::machine::addresses::{HTTP_PORT, HostNumber};

/// The interval between bytes of slowly sent headers.
const SLOW_BYTE_EVERY: Duration = Duration::from_millis(200);

impl Client {
    /// Sends request headers byte by byte without finishing them, until the node closes the connection.
    pub(super) async fn send_slow_head(&self, node: HostNumber) {
        let number = self.shared.next_number.fetch_add(1, Ordering::Relaxed);
        let Ok(stream) = self.shared.network.connect(self.host, node, HTTP_PORT).await else { return };
        self.shared.recorder.record(Event::SlowHeadBegan { number, node });

        let (mut reader, mut writer) = tokio::io::split(stream);
        let send_slowly = async {
            let start = b"GET / HTTP/1.1\r\nhost: slow.example\r\nslow: ";
            for byte in start.iter().chain(std::iter::repeat(&b'a')) {
                if writer.write_all(&[*byte]).await.is_err() {
                    return;
                }
                tokio::time::sleep(SLOW_BYTE_EVERY).await;
            }
        };
        let closed = async {
            // The node may respond before it closes the connection.
            let mut buffer = [0; 256];
            while reader.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
        };

        tokio::select! {
            biased;
            () = closed => {}
            () = send_slowly => {}
        }
        self.shared.recorder.record(Event::SlowHeadClosed { number });
    }
}
