#![no_main]

quorumgate_fuzz::target!(message::grpc_web::fuzz);
