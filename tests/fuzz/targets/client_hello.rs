#![no_main]

quorumgate_fuzz::target!(auth::tls::server_name::fuzz);
