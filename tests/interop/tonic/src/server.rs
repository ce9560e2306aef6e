//! A server of the actor stream. Like Orbit-RS, it ends a stream with OK at a request that tonic refuses.

use crate::shared::{connection_service_server::*, *};
use crate::{message, Content, Outcome};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_stream::StreamExt;
use tonic::codec::CompressionEncoding::Zstd;
use tonic::transport::{server::TcpIncoming, Server};
use tonic::{codegen::BoxStream, Request, Response, Status, Streaming};

static RUNS: AtomicU64 = AtomicU64::new(0);

/// `echo` returns its arguments, and `runs` the number of earlier calls. Other methods fail after they have run.
fn answer(request: MessageProto) -> Result<MessageProto, Status> {
    let Some(Content::InvocationRequest(call)) = request.content.and_then(|content| content.content) else {
        return Err(Status::invalid_argument("not an invocation"));
    };
    let runs = RUNS.fetch_add(1, Ordering::Relaxed);
    let content = match call.method.as_str() {
        "echo" => Content::InvocationResponse(InvocationResponseProto { value: call.arguments }),
        "runs" => Content::InvocationResponse(InvocationResponseProto { value: runs.to_string() }),
        _ => Content::InvocationResponseError(InvocationResponseErrorProto {
            description: "Lease expired: the ledger's lock".into(),
            platform: "orbit-server".into(),
        }),
    };
    Ok(message(request.message_id, content))
}

struct Actors;

#[tonic::async_trait]
impl ConnectionService for Actors {
    type OpenStreamStream = BoxStream<MessageProto>;

    async fn open_stream(
        &self,
        requests: Request<Streaming<MessageProto>>,
    ) -> Result<Response<Self::OpenStreamStream>, Status> {
        Ok(Response::new(Box::pin(requests.into_inner().map_while(Result::ok).map(answer))))
    }

    async fn get_connection_info(
        &self,
        _: Request<ConnectionInfoRequestProto>,
    ) -> Result<Response<ConnectionInfoResponseProto>, Status> {
        let node_id = Some(NodeIdProto { key: "rust".into(), namespace: "default".into() });
        Ok(Response::new(ConnectionInfoResponseProto { node_id }))
    }
}

pub async fn serve(zstd: bool) -> Outcome {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let mut service = ConnectionServiceServer::new(Actors);
    if zstd {
        service = service.send_compressed(Zstd).accept_compressed(Zstd);
    }
    println!("http://{}", incoming.local_addr()?);
    Ok(Server::builder().serve_with_incoming(service, incoming).await?)
}
