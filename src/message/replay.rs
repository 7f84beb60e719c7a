//! The bounded, replayable request body that retries, mirroring and idempotency keys share.
//!
//! [`ReplayableBody::buffer`] reads a body completely before it is sent. A [`Tee`] collects it while it
//! streams. When a request is both buffered and mirrored, the two use the same bytes.
//!
//! Chunks are copied into the buffer: a shared slice would keep its whole read buffer in memory, beyond any
//! limit.

use std::sync::Arc;

use bytes::Bytes;
use gateway_io::fair_semaphore::Permit;
use http_body_util::BodyExt;
use tokio::sync::oneshot;
use world::capacity::Owner;

use super::body::{BodyError, ClientBody};

/// A complete request body in memory, without trailers. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayableBody(Bytes);

impl ReplayableBody {
    /// Reads `body` to its end, and replaces it with a replay.
    ///
    /// # Errors
    /// The body exceeds `bytes_max`, or the client fails to send it. `body` is then left empty.
    pub async fn buffer(body: &mut ClientBody, bytes_max: u64) -> Result<Self, BodyError> {
        let mut source = std::mem::take(body);
        let mut tee = source.take_tee();

        let mut buffer = Buffer::new(bytes_max);
        while let Some(frame) = source.frame().await {
            buffer.push(frame?.data_ref())?;
            tee = tee.filter(Tee::is_wanted);
        }

        let buffered = buffer.finish();
        if let Some(tee) = tee {
            tee.finish_with(&buffered);
        }
        *body = buffered.replay();
        Ok(buffered)
    }

    /// A body that yields these bytes from the start.
    pub fn replay(&self) -> ClientBody {
        ClientBody::from_bytes(self.0.clone())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// An incomplete [`ReplayableBody`].
#[derive(Debug)]
struct Buffer {
    bytes: Vec<u8>,
    bytes_max: u64,
}

impl Buffer {
    fn new(bytes_max: u64) -> Self {
        Self { bytes: Vec::new(), bytes_max }
    }

    fn push(&mut self, data: Option<&Bytes>) -> Result<(), BodyError> {
        let Some(data) = data else { return Ok(()) };
        if (self.bytes.len() + data.len()) as u64 > self.bytes_max {
            return Err(BodyError::TooLarge { bytes_max: self.bytes_max });
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    fn finish(self) -> ReplayableBody {
        ReplayableBody(self.bytes.into())
    }
}

/// Collects a body while it streams, without delaying it. Inactive once it is too large or the receiver is
/// gone.
#[derive(Debug)]
pub struct Tee(Option<ActiveTee>);

#[derive(Debug)]
struct ActiveTee {
    buffer: Buffer,
    sender: oneshot::Sender<TeeResult>,
    /// Shared with the receiver, which may give up earlier, so that the permit outlives the bytes.
    _permit: Arc<Permit<Owner>>,
}

/// What a [`Tee`] delivers. It delivers nothing if the body fails or is not read to its end.
#[derive(Debug, PartialEq, Eq)]
pub enum TeeResult {
    Complete(ReplayableBody),
    TooLarge,
}

impl Tee {
    pub fn new(bytes_max: u64, permit: Arc<Permit<Owner>>) -> (Self, oneshot::Receiver<TeeResult>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Some(ActiveTee { buffer: Buffer::new(bytes_max), sender, _permit: permit })), receiver)
    }

    fn is_wanted(&self) -> bool {
        self.0.as_ref().is_some_and(|active| !active.sender.is_closed())
    }

    /// Adds the data of the next frame, if it has any.
    pub(super) fn push(&mut self, data: Option<&Bytes>) {
        let Some(mut active) = self.0.take().filter(|active| !active.sender.is_closed()) else { return };
        match active.buffer.push(data) {
            Ok(()) => self.0 = Some(active),
            Err(_) => drop(active.sender.send(TeeResult::TooLarge)),
        }
    }

    /// Delivers the collected body.
    pub(super) fn finish(self) {
        if let Some(active) = self.0 {
            drop(active.sender.send(TeeResult::Complete(active.buffer.finish())));
        }
    }

    /// Delivers a body that was buffered elsewhere.
    fn finish_with(self, body: &ReplayableBody) {
        let Some(active) = self.0 else { return };
        let fits = body.0.len() as u64 <= active.buffer.bytes_max;
        drop(active.sender.send(if fits { TeeResult::Complete(body.clone()) } else { TeeResult::TooLarge }));
    }
}

#[cfg(test)]
mod tests {
    use gateway_io::fair_semaphore::FairSemaphore;

    use super::*;

    fn permit(permits: &FairSemaphore<Owner>) -> Arc<Permit<Owner>> {
        Arc::new(permits.try_acquire_unowned().expect("a permit is free"))
    }

    fn tee(bytes_max: u64) -> (Tee, oneshot::Receiver<TeeResult>) {
        Tee::new(bytes_max, permit(&FairSemaphore::new(1, 0)))
    }

    fn collected(bytes_max: u64, chunks: &[&'static [u8]]) -> Option<TeeResult> {
        let (mut tee, mut receiver) = tee(bytes_max);
        for chunk in chunks {
            tee.push(Some(&Bytes::from_static(chunk)));
            tee.push(None);
        }
        tee.finish();
        receiver.try_recv().ok()
    }

    fn complete(bytes: &'static [u8]) -> Option<TeeResult> {
        Some(TeeResult::Complete(ReplayableBody(Bytes::from_static(bytes))))
    }

    #[test]
    fn a_tee_collects_up_to_its_limit_and_no_further() {
        assert_eq!(collected(4, &[b"ab", b"cd"]), complete(b"abcd"));
        assert_eq!(collected(0, &[]), complete(b""));
        assert_eq!(collected(3, &[b"ab", b"cd"]), Some(TeeResult::TooLarge));
        assert_eq!(collected(3, &[b"ab", b"cd", b"e"]), Some(TeeResult::TooLarge));
        assert_eq!(collected(0, &[b"a"]), Some(TeeResult::TooLarge));
    }

    #[test]
    fn an_incomplete_body_is_not_delivered() {
        let (mut tee, mut receiver) = tee(10);
        tee.push(Some(&Bytes::from_static(b"ab")));
        drop(tee);
        assert_eq!(receiver.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }

    #[test]
    fn a_tee_without_a_receiver_frees_its_bytes_and_its_permit() {
        // given a tee whose receiver gave up
        let permits = FairSemaphore::new(1, 0);
        let (mut tee, receiver) = Tee::new(10, permit(&permits));
        tee.push(Some(&Bytes::from_static(b"ab")));
        drop(receiver);
        // then it holds both until the next frame
        assert_eq!(permits.available_permits(), 0);
        tee.push(Some(&Bytes::from_static(b"c")));
        assert_eq!(permits.available_permits(), 1);
        assert!(tee.0.is_none());
    }

    #[tokio::test]
    async fn a_buffered_body_can_be_replayed_and_shares_its_bytes_with_a_mirror() {
        let mut body = ClientBody::from_bytes(Bytes::from_static(b"order"));
        let (tee, receiver) = tee(5);
        body.copy_to(tee);
        let buffered = ReplayableBody::buffer(&mut body, 5).await.expect("it fits");
        for replay in [body, buffered.replay()] {
            assert_eq!(replay.collect().await.expect("a complete body").to_bytes(), "order");
        }
        let Ok(TeeResult::Complete(mirrored)) = receiver.await else { panic!("the mirror gets the body") };
        assert!(std::ptr::eq(mirrored.as_bytes(), buffered.as_bytes()));
    }

    #[tokio::test]
    async fn buffering_stops_at_the_limit() {
        let mut body = ClientBody::from_bytes(Bytes::from_static(b"order"));
        assert_eq!(ReplayableBody::buffer(&mut body, 4).await, Err(BodyError::TooLarge { bytes_max: 4 }));
    }
}
