//! The readiness notification of systemd's `Type=notify`, as in sd_notify(3).

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

/// A send waits only while systemd's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets `systemctl start` return. Does nothing outside systemd.
pub fn notify_started() {
    let Some(address) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send_ready(address) {
        tracing::warn!(%error, "cannot notify systemd of the start through NOTIFY_SOCKET");
    }
}

fn send_ready(address: OsString) -> io::Result<()> {
    // `@` stands for the zero byte that starts the name of an abstract socket.
    let mut address = address.into_vec();
    if address.starts_with(b"@") {
        address[0] = 0;
    }
    let address = SockAddr::unix(OsStr::from_bytes(&address))?;

    let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to(b"READY=1", &address).map(drop)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn the_notification_is_one_datagram() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("notify");
        send_ready(path.clone().into()).expect_err("there is no socket yet");

        let systemd = UnixDatagram::bind(&path).expect("a socket");
        send_ready(path.into()).expect("sent");

        let mut message = [0; 16];
        let len = systemd.recv(&mut message).expect("a message");
        assert_eq!(&message[..len], b"READY=1");
    }
}
