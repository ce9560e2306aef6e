//! A client for each of Orbit-RS's services.

use crate::{message, Content, Outcome};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codec::CompressionEncoding::Zstd;

/// Open the stream, which waits for the response's headers, and only then send the calls, one at a time.
pub async fn stream(url: String, calls: &[&str], zstd: bool) -> Outcome {
    use crate::shared::{connection_service_client::ConnectionServiceClient, *};

    let mut client = ConnectionServiceClient::connect(url).await?;
    if zstd {
        client = client.send_compressed(Zstd).accept_compressed(Zstd);
    }
    let (requests, unsent) = tokio::sync::mpsc::unbounded_channel();
    let mut replies = client.open_stream(UnboundedReceiverStream::new(unsent)).await?.into_inner();
    for (id, call) in (1..).zip(calls.chunks(2)) {
        let key = Some(KeyProto { key: Some(key_proto::Key::Int64Key(7)) });
        let request = InvocationRequestProto {
            reference: Some(AddressableReferenceProto { addressable_type: "Account".into(), key }),
            method: call[0].into(),
            arguments: call[1].into(),
            ..Default::default()
        };
        requests.send(message(id, Content::InvocationRequest(request)))?;
        let reply = replies.message().await?.ok_or("the stream has ended")?;
        assert_eq!(reply.message_id, id);
        match reply.content.and_then(|content| content.content) {
            Some(Content::InvocationResponse(result)) => println!("{}", result.value),
            Some(Content::InvocationResponseError(error)) => println!("{}", error.description),
            other => panic!("not an answer: {other:?}"),
        }
    }
    drop(requests);
    assert_eq!(replies.message().await?, None);
    let info = client.get_connection_info(ConnectionInfoRequestProto {}).await?.into_inner();
    println!("{}", info.node_id.ok_or("no node id")?.key);
    Ok(())
}

pub async fn health(url: String) -> Outcome {
    use crate::shared::{health_service_client::HealthServiceClient, HealthCheckRequest};

    let mut client = HealthServiceClient::connect(url).await?;
    let request = HealthCheckRequest { service: "orbit".into() };
    println!("{:?}", client.check(request.clone()).await?.into_inner().status());
    let mut changes = client.watch(request).await?.into_inner();
    println!("{:?}", changes.message().await?.ok_or("no status")?.status());
    Ok(())
}

/// Send a Commit to the account 7, and broadcast it to the accounts 8 and 9.
pub async fn transaction(url: String) -> Outcome {
    use crate::transactions::{transaction_message_proto::MessageType, transaction_service_client::*, *};

    let limit = 16 << 20;
    let client = TransactionServiceClient::connect(url).await?;
    let mut client = client.max_decoding_message_size(limit).max_encoding_message_size(limit);
    let sender = "(default:rust)";
    let id = TransactionIdProto { id: "t-1".into(), coordinator_node: sender.into(), created_at: 1 };
    let commit = MessageType::Commit(CommitMessage { transaction_id: Some(id) });
    let message = Some(TransactionMessageProto { message_type: Some(commit) });
    let request = TransactionMessageRequest {
        sender_node_id: sender.into(),
        target_actor_type: "Account".into(),
        target_actor_key: "7".into(),
        message: message.clone(),
        timeout_ms: 30_000,
    };
    println!("{}", client.send_transaction_message(request).await?.into_inner().success);
    let targets = ["8", "9"].map(|key| Target { actor_type: "Account".into(), actor_key: key.into() }).to_vec();
    let request = BroadcastMessageRequest { sender_node_id: sender.into(), targets, message, timeout_ms: 30_000 };
    println!("{}", client.broadcast_transaction_message(request).await?.into_inner().successful_sends);
    Ok(())
}

/// Ask for a vote, and send a heartbeat.
pub async fn raft(url: String) -> Outcome {
    use crate::consensus::{raft_consensus_client::RaftConsensusClient, *};

    let mut client = RaftConsensusClient::connect(url).await?;
    let sender = "(default:rust)";
    let request = VoteRequestProto { term: 9, candidate_id: sender.into(), ..Default::default() };
    let vote = client.request_vote(request).await;
    println!("{:?}", vote.map(|reply| reply.into_inner().vote_granted).map_err(|status| status.code()));
    let request = AppendEntriesRequestProto { term: 9, leader_id: sender.into(), ..Default::default() };
    let append = client.append_entries(request).await;
    println!("{:?}", append.map(|reply| reply.into_inner().success).map_err(|status| status.code()));
    Ok(())
}
