//! A server with these windows, and h2 as its client.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use gateway_io::stream::client_address::ClientAddress;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;

const INITIAL_BYTES: usize = 64 << 10;
const GROWN_BYTES: usize = INITIAL_BYTES + (4 << 20);
const SIZES: WindowSizes =
    WindowSizes { stream_bytes: 64 << 10, connection_bytes: 100 * (64 << 10), streams_max: 100 };
/// With paused time, a wait this long means that nothing else can happen.
const SILENCE: Duration = Duration::from_millis(1);
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

type Budget = WindowBudget<ClientAddress>;
type Accepted = (StreamReader<ClientAddress>, SendResponse<Bytes>);

fn budget_of(bytes: u64) -> Budget {
    WindowBudget::new(MemoryLimit { bytes: Some(16 * bytes) })
}

/// Returns the client's end of a pipe of `pipe_bytes`, and the streams that the server accepts.
fn serve(budget: &Budget, host: u8, pipe_bytes: usize) -> (DuplexStream, mpsc::UnboundedReceiver<Accepted>) {
    let (client, server) = tokio::io::duplex(pipe_bytes);
    let (accept, accepted) = mpsc::unbounded_channel();
    let windows = Windows::new(SIZES, budget.clone());
    let address = ClientAddress::from(std::net::IpAddr::from([192, 0, 2, host]));

    tokio::spawn(async move {
        let mut builder = h2::server::Builder::new();
        builder.initial_window_size(WINDOW_BYTES_MAX).initial_connection_window_size(SIZES.connection_bytes);
        let stream = FlowControlled::new(server, windows.clone(), Role::Server);
        let mut connection = builder.handshake(stream).await.expect("a handshake");
        poll_fn(|cx| {
            loop {
                while let Poll::Ready(next) = connection.poll_accept(cx) {
                    let Some(Ok((request, respond))) = next else { return Poll::Ready(()) };
                    let reader = StreamReader::new(request.into_body(), windows.clone(), Some(address));
                    accept.send((reader, respond)).expect("the test is running");
                }
                match std::task::ready!(windows.poll_resize(cx)) {
                    Ok(bytes) => connection.set_target_window_size(bytes),
                    Err(reason) => connection.abrupt_shutdown(reason),
                }
            }
        })
        .await;
    });
    (client, accepted)
}

struct Connection {
    sender: SendRequest<Bytes>,
    accepted: mpsc::UnboundedReceiver<Accepted>,
}

/// Both ends of one stream.
struct Upload {
    sender: SendStream<Bytes>,
    reader: StreamReader<ClientAddress>,
    unread_bytes: usize,
    _response: (SendResponse<Bytes>, ResponseFuture),
}

impl Connection {
    async fn open(budget: &Budget, host: u8, pipe_bytes: usize) -> Self {
        let (stream, accepted) = serve(budget, host, pipe_bytes);
        let (sender, connection) = h2::client::handshake(stream).await.expect("a handshake");
        tokio::spawn(connection);
        Self { sender, accepted }
    }

    async fn upload(&mut self) -> Upload {
        let request = http::Request::post("http://api.test/").body(()).expect("well-formed");
        let (response, sender) = self.sender.send_request(request, false).expect("a stream");
        let (reader, respond) = self.accepted.recv().await.expect("it is accepted");
        Upload { sender, reader, unread_bytes: 0, _response: (respond, response) }
    }
}

impl Upload {
    /// Sends until the window is closed. Returns the bytes that the server then holds.
    async fn stall(&mut self) -> usize {
        loop {
            self.sender.reserve_capacity(ZEROS.len());
            while self.sender.capacity() == 0 {
                let Ok(room) = timeout(SILENCE, poll_fn(|cx| self.sender.poll_capacity(cx))).await else {
                    self.sender.reserve_capacity(0);
                    return self.unread_bytes;
                };
                room.expect("it is open").expect("no error");
            }
            let bytes = self.sender.capacity();
            self.sender.send_data(Bytes::from_static(&ZEROS[..bytes]), false).expect("it is open");
            self.unread_bytes += bytes;
        }
    }

    /// Sends a whole window, and then reads it. Returns its size.
    async fn round_trip(&mut self) -> usize {
        let window_bytes = self.stall().await;
        while self.unread_bytes > 0 {
            let data = poll_fn(|cx| self.reader.poll_data(cx)).await;
            self.unread_bytes -= data.expect("it is open").expect("no error").len();
        }
        window_bytes
    }

    /// Lets the window grow as far as it can, and then fills it.
    async fn grow_and_stall(&mut self) -> usize {
        self.round_trip().await;
        self.round_trip().await;
        self.stall().await
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_read_gets_its_largest_window_in_the_third_round_trip() {
    let mut connection = Connection::open(&Budget::default(), 1, 1 << 16).await;
    let mut upload = connection.upload().await;

    let mut windows = Vec::new();
    for _ in 0..4 {
        windows.push(upload.round_trip().await);
    }

    assert_eq!(windows, [INITIAL_BYTES, INITIAL_BYTES + (512 << 10), GROWN_BYTES, GROWN_BYTES]);
}

#[tokio::test(start_paused = true)]
async fn the_next_stream_of_a_fast_connection_gets_that_window_in_the_second_round_trip() {
    let mut connection = Connection::open(&Budget::default(), 1, 1 << 16).await;
    connection.upload().await.grow_and_stall().await;

    let mut upload = connection.upload().await;

    assert_eq!([upload.round_trip().await, upload.round_trip().await], [INITIAL_BYTES, GROWN_BYTES]);
}

#[tokio::test(start_paused = true)]
async fn frames_may_be_split_at_any_byte() {
    // Both sides write before they read, so the pipe must hold the preface.
    for pipe_bytes in 24..32 {
        let mut connection = Connection::open(&budget_of(0), 1, pipe_bytes).await;
        let mut upload = connection.upload().await;

        assert_eq!([upload.round_trip().await, upload.round_trip().await], [INITIAL_BYTES; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_streams_with_large_windows_do_not_block_their_connection() {
    // given streams that hold twice the connection's initial window
    let mut connection = Connection::open(&Budget::default(), 1, 1 << 16).await;
    let mut stalled = Vec::new();
    for _ in 0..3 {
        let mut upload = connection.upload().await;
        assert_eq!(upload.grow_and_stall().await, GROWN_BYTES);
        stalled.push(upload);
    }

    // then each of the other streams still gets its whole window
    while stalled.len() < SIZES.streams_max as usize {
        let mut upload = connection.upload().await;
        assert_eq!(upload.stall().await, INITIAL_BYTES);
        stalled.push(upload);
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_stalled_uploads_stay_within_the_budget() {
    // given 1,000 connections from 250 addresses, whose uploads were fast until they stalled
    const BUDGET_BYTES: usize = 16 << 20;
    let budget = budget_of(BUDGET_BYTES as u64);
    let mut stalled = Vec::new();
    let mut held_bytes = 0;
    for host in (0..250).cycle().take(1_000) {
        let mut connection = Connection::open(&budget, host, 1 << 16).await;
        let mut upload = connection.upload().await;
        held_bytes += upload.grow_and_stall().await;
        stalled.push((connection, upload));
    }

    // then they hold their initial windows and the budget
    assert_eq!(held_bytes, 1_000 * INITIAL_BYTES + BUDGET_BYTES);

    // and a further upload is served with its initial window, which grows once they are gone
    let mut connection = Connection::open(&budget, 255, 1 << 16).await;
    let mut upload = connection.upload().await;
    assert_eq!(upload.grow_and_stall().await, INITIAL_BYTES);
    drop(stalled);
    assert_eq!(upload.grow_and_stall().await, GROWN_BYTES);
}

#[tokio::test(start_paused = true)]
async fn one_address_leaves_half_of_the_budget_to_others() {
    let budget = budget_of(16 << 20);
    let mut greedy = Connection::open(&budget, 1, 1 << 16).await;
    let mut stalled = Vec::new();
    let mut grown_bytes = 0;
    for _ in 0..5 {
        let mut upload = greedy.upload().await;
        grown_bytes += upload.grow_and_stall().await - INITIAL_BYTES;
        stalled.push(upload);
    }

    let mut other = Connection::open(&budget, 2, 1 << 16).await;

    assert_eq!(grown_bytes, 8 << 20);
    assert_eq!(other.upload().await.grow_and_stall().await, GROWN_BYTES);
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Begins a POST on stream 1, and sends `frames`. Returns all that the server then writes.
async fn response_to(frames: &[u8]) -> Vec<u8> {
    let (mut client, _accepted) = serve(&Budget::default(), 1, 1 << 20);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let begin =
        [preface, frame(4, 0, 0, &[]), frame(4, 1, 0, &[]), frame(1, 4, 1, &[0x83, 0x86, 0x84])].concat();
    let mut written = Vec::new();
    for bytes in [&begin, frames] {
        client.write_all(bytes).await.expect("it is open");
        let _ = timeout(SILENCE, client.read_to_end(&mut written)).await;
    }
    written
}

#[tokio::test(start_paused = true)]
async fn a_client_that_exceeds_its_window_is_disconnected() {
    let whole_window = frame(0, 0, 1, &ZEROS).repeat(4);
    let flow_control_error = frame(7, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 3]);

    assert!(!response_to(&whole_window).await.ends_with(&flow_control_error));
    assert!(response_to(&[whole_window, frame(0, 0, 1, &[0])].concat()).await.ends_with(&flow_control_error));
}

#[tokio::test(start_paused = true)]
async fn padding_does_not_use_up_a_window() {
    let only_padding = frame(0, 0x8, 1, &[&[255], &ZEROS[..256]].concat());

    let written = response_to(&only_padding.repeat(100)).await;

    assert!(written.ends_with(&frame(8, 0, 1, &25_600_u32.to_be_bytes())), "{written:?}");
}
