//! A peer on tonic with its default settings, for test_tonic.py. It prints one line for each result.
//!
//!     tonic-peer serve                            the actor stream, on a free port
//!     tonic-peer serve zstd                       the same, which also reads and writes zstd
//!     tonic-peer zstd URL [METHOD ARGUMENTS]…     as `stream`, but in zstd
//!     tonic-peer stream URL [METHOD ARGUMENTS]…   calls of the actor Account:7
//!     tonic-peer health|transaction|raft URL

mod clients;
mod server;

#[allow(dead_code)]
mod shared {
    tonic::include_proto!("orbit.shared");
}
mod transactions {
    tonic::include_proto!("orbit.transactions");
}
mod consensus {
    tonic::include_proto!("orbit.consensus");
}

use shared::{message_content_proto::Content, MessageContentProto, MessageProto};

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn message(message_id: i64, content: Content) -> MessageProto {
    let content = Some(MessageContentProto { content: Some(content) });
    MessageProto { message_id, content, ..Default::default() }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words[..] {
        ["serve"] => server::serve(false).await,
        ["serve", "zstd"] => server::serve(true).await,
        ["zstd", url, ref calls @ ..] => clients::stream(url.into(), calls, true).await,
        ["stream", url, ref calls @ ..] => clients::stream(url.into(), calls, false).await,
        ["health", url] => clients::health(url.into()).await,
        ["transaction", url] => clients::transaction(url.into()).await,
        ["raft", url] => clients::raft(url.into()).await,
        _ => Err("unknown command".into()),
    }
}
