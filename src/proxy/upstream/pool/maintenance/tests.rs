//! Health checks follow the configuration, under paused time.

use std::io;
use std::net::SocketAddr;

use config::upstream::Upstream;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;
use world::testing::TestWorld;
use world::{BoxFuture, Listener, Net, Share, Stream, World};

use super::*;
use crate::upstream::endpoints::{ActiveUpstreams, AllEndpoints};

/// A configuration, and a network in which every endpoint responds with 204.
#[derive(Debug, Default)]
struct Environment {
    upstreams: Mutex<Vec<Arc<Upstream>>>,
    /// The port and the head of each request.
    requests: Arc<Mutex<Vec<(u16, String)>>>,
}

impl ActiveUpstreams for Environment {
    fn active_upstreams(&self) -> Vec<Arc<Upstream>> {
        self.upstreams.lock().clone()
    }
}

impl Net for Environment {
    fn connect<'a>(&'a self, _: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let requests = Arc::clone(&self.requests);
        tokio::spawn(async move {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                let Ok(byte) = far.read_u8().await else { return };
                head.push(byte.into());
            }
            requests.lock().push((port, head));
            far.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.ok();
        });
        Box::pin(async move { Ok(Box::new(near) as Box<dyn Stream>) })
    }

    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[tokio::test(start_paused = true)]
async fn checks_run_without_traffic_for_as_long_as_they_are_configured() {
    // given a check with its own host and port
    let text = r#"
upstreams:
  shop: {endpoints: "http://10.0.0.1", health_check: {path: /up, host: shop.example, port: 81, interval: 1s}}
routes: []
"#;
    let upstream = Arc::new(config::gateway::parse(text).expect("valid").value.upstreams.remove(0));
    let environment = Arc::new(Environment::default());
    environment.upstreams.lock().push(upstream);
    let all = AllEndpoints::default().following(environment.clone());
    let pool =
        Pool::new(World { net: environment.clone(), ..TestWorld::new().world() }, "/".into(), all.clone());

    // when no request arrives for a long time, then the endpoint is still checked
    sleep(UNUSED_RETENTION * 2 + SWEEP_INTERVAL / 2).await;
    environment.requests.lock().clear();
    sleep(SWEEP_INTERVAL * 3).await;
    let (port, head) = environment.requests.lock().pop().expect("a check");
    assert_eq!(port, 81);
    assert!(head.starts_with("GET /up ") && head.contains("host: shop.example\r\n"), "{head}");
    assert_eq!(all.all()[0].addresses()[0].report(pool.now()).state, "good");

    // and when the upstream is removed, its checks stop
    environment.upstreams.lock().clear();
    sleep(REPLACED_RETENTION * 2).await;
    environment.requests.lock().clear();
    sleep(SWEEP_INTERVAL * 3).await;
    assert!(environment.requests.lock().is_empty());
}
