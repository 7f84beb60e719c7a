//! Clients that disconnect in the middle of a request body or a response.
//!
//! Over HTTP/1.1 they close the connection. Over HTTP/2 they may only reset the stream, with various error
//! codes, some of which libraries mistake for the end of the body.

use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use hyper::{Request, header};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::super::http;
use super::Client;
use crate::history::request::RequestNumber;
use crate::machine::addresses::{HTTP_PORT, HostNumber};
use crate::machine::network::SimStream;

/// The node has begun to forward the request by then.
const BEFORE_LEAVING: Duration = Duration::from_millis(40);
/// How long to wait for the response headers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How a client disconnects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// Closes an HTTP/1.1 connection after half of a body with a `content-length`.
    ShortOfLength,
    /// Closes an HTTP/1.1 connection after half of a chunked body.
    ShortOfChunks,
    /// Resets an HTTP/2 stream after half of the body.
    Resets(Reason),
    /// Closes an HTTP/2 connection after half of a body.
    Disconnects,
    /// Sends the whole request, and resets the stream once the response has begun.
    AbandonsResponse,
}

const WAYS: [Way; 6] = [
    Way::ShortOfLength,
    Way::Resets(Reason::CANCEL),
    Way::Disconnects,
    Way::ShortOfChunks,
    Way::AbandonsResponse,
    Way::Resets(Reason::NO_ERROR),
];

impl Client {
    /// Sends all or half of a request, and disconnects.
    pub(super) async fn hang_up(&self, node: HostNumber, number: RequestNumber, request: Request<Bytes>) {
        let way = WAYS[usize::try_from(number % WAYS.len() as u64).expect("an index of a short list")];
        // The node may be down, or disconnect first.
        let Ok(stream) = self.shared.network.connect(self.host, node, HTTP_PORT).await else { return };
        match way {
            Way::ShortOfLength | Way::ShortOfChunks => drop(leave_http1(stream, request, way).await),
            Way::Resets(_) | Way::Disconnects | Way::AbandonsResponse => {
                drop(leave_http2(stream, request, way).await);
            }
        }
    }
}

async fn leave_http1(mut stream: SimStream, request: Request<Bytes>, way: Way) -> std::io::Result<()> {
    let (head, body) = request.into_parts();
    let half = &body[..body.len() / 2];
    let (framing, chunk) = if way == Way::ShortOfChunks {
        ("transfer-encoding: chunked".to_owned(), format!("{:x}\r\n", half.len()))
    } else {
        (format!("content-length: {}", body.len()), String::new())
    };
    let mut text = format!("{} {} HTTP/1.1\r\n{framing}\r\n", head.method, head.uri);
    for (name, value) in &head.headers {
        text.push_str(&format!("{name}: {}\r\n", value.to_str().expect("our headers are text")));
    }

    stream.write_all(format!("{text}\r\n{chunk}").as_bytes()).await?;
    stream.write_all(half).await?;
    if way == Way::ShortOfChunks {
        // A complete chunk, and none after it.
        stream.write_all(b"\r\n").await?;
    }

    tokio::time::sleep(BEFORE_LEAVING).await;
    // Reads what was sent meanwhile: closing a connection with unread bytes resets it, and the node would
    // only see the reset.
    let mut buffer = [0; 1024];
    let _ = tokio::time::timeout(Duration::from_millis(1), stream.read(&mut buffer)).await;
    Ok(())
}

async fn leave_http2(stream: SimStream, request: Request<Bytes>, way: Way) -> Result<(), h2::Error> {
    let (sender, connection) = h2::client::handshake(stream).await?;
    let connection = tokio::spawn(connection);

    let send_and_leave = async {
        let (mut head, body) = http::of_http2(request).into_parts();
        head.headers.remove(header::CONTENT_LENGTH);
        let (response, mut sending) =
            sender.ready().await?.send_request(Request::from_parts(head, ()), false)?;

        if way == Way::AbandonsResponse {
            sending.send_data(body, true)?;
            if let Ok(response) = tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
                // Reads one piece, if there is one.
                let _ = response?.into_body().data().await;
            }
        } else {
            let half = body.len() / 2;
            sending.send_data(body.slice(..half), false)?;
            tokio::time::sleep(BEFORE_LEAVING).await;
            if let Way::Resets(reason) = way {
                sending.send_reset(reason);
            } else {
                connection.abort();
            }
        }
        Ok(())
    };
    let result = send_and_leave.await;

    // Lets the last frames be sent.
    tokio::time::sleep(BEFORE_LEAVING).await;
    connection.abort();
    result
}
