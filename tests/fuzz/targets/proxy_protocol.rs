#![no_main]

quorumgate_fuzz::target!(gateway_io::proxy_protocol::fuzz);
