#![no_main]

quorumgate_fuzz::target!(auth::jwt::fuzz);
