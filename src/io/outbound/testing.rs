//! Scripted HTTP servers at the other end of in-memory pipes, for the unit tests of this crate and of those
//! above it.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use world::testing::TestWorld;
use world::{BoxFuture, Listener, Net, Share, Stream, World};

use super::HttpClient;

/// A network on which each connection gets the next response.
#[derive(Default)]
pub struct Script {
    responses: Mutex<VecDeque<Vec<u8>>>,
    /// `host:port`, a space, and the request head.
    pub requests: Arc<Mutex<Vec<String>>>,
}

impl Net for Script {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (ours, mut theirs) = tokio::io::duplex(1 << 20);
        let response = self.responses.lock().pop_front().expect("a scripted response");
        let requests = self.requests.clone();
        let mut head = format!("{host}:{port} ");
        tokio::spawn(async move {
            while !head.ends_with("\r\n\r\n") {
                head.push(theirs.read_u8().await?.into());
            }
            requests.lock().push(head);
            theirs.write_all(&response).await?;
            theirs.read_to_end(&mut Vec::new()).await
        });
        Box::pin(async { Ok(Box::new(ours) as Box<dyn Stream>) })
    }

    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// `head` is the status, optionally followed by header lines.
pub fn response(head: &str, body: &[u8]) -> Vec<u8> {
    [format!("HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

pub fn scripted(world: &Arc<TestWorld>, responses: Vec<Vec<u8>>) -> (HttpClient, Arc<Script>) {
    let script = Arc::new(Script { responses: Mutex::new(responses.into()), ..Script::default() });
    (HttpClient { world: World { net: script.clone(), ..world.world() }, folder: "/etc".into() }, script)
}
