//! The floor is a baseline that measures the cost of gRPC alone. It is a bare tonic server in a separate
//! process, on the same kind of runtime as a node. It decodes each request, and returns a response that was
//! recorded from the cluster.

use std::{
    io::{self, Read},
    net::SocketAddr,
    process::Stdio,
    sync::Arc,
};

use futures_util::{Stream, StreamExt};
use prost::Message;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    process::{Child, ChildStdin, Command},
};
use tollgate_proto::v1::{
    self, AcquirePermitResult, StreamAnswer, StreamPermitsResponse, acquire_permit_result,
    permit_service_server::{PermitService, PermitServiceServer},
    stream_answer::Answer,
    stream_call::Call,
};
use tonic::{Request, Response, Status, Streaming, transport::server::TcpIncoming};

use crate::side::CONNECTION_WINDOW_BYTES;

/// The recorded responses of the cluster, one for each kind of call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordedResponses {
    /// The response to an acquire.
    pub acquired: v1::AcquirePermitResponse,
    /// The response to a renewal.
    pub renewed: v1::RenewPermitResponse,
    /// The response to a release.
    pub released: v1::ReleasePermitResponse,
}

impl RecordedResponses {
    /// Encodes the responses for the floor's process. The stream message serves only as a container, so its
    /// ids are unused.
    fn encode(self) -> Vec<u8> {
        let answers =
            [Answer::Acquired(self.acquired), Answer::Renewed(self.renewed), Answer::Released(self.released)];
        let answers = answers.map(|answer| StreamAnswer { id: 0, answer: Some(answer) }).into();
        StreamPermitsResponse { answers, ..Default::default() }.encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> io::Result<RecordedResponses> {
        let mut answers = RecordedResponses::default();
        for StreamAnswer { answer, .. } in StreamPermitsResponse::decode(bytes)?.answers {
            match answer {
                Some(Answer::Acquired(acquired)) => answers.acquired = acquired,
                Some(Answer::Renewed(renewed)) => answers.renewed = renewed,
                Some(Answer::Released(released)) => answers.released = released,
                Some(Answer::Error(_)) | None => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        Ok(answers)
    }
}

/// The floor's process. It ends when this value is dropped, or when the parent process ends.
pub struct FloorProcess {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its process.
    pub process_id: u32,
    _child: Child,
    /// Keeps the child's standard input open. The child exits when that input closes.
    _until_dropped: ChildStdin,
}

impl FloorProcess {
    /// Starts `command`, which must run [`serve_until_parent_ends`].
    ///
    /// # Errors
    ///
    /// When it cannot be started, or does not say where it listens.
    pub async fn start(mut command: Command, answers: RecordedResponses) -> io::Result<FloorProcess> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take();
        let (Some(mut stdin), Some(stdout), Some(process_id)) = (stdin, stdout, child.id()) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let answers = answers.encode();
        stdin.write_u32(u32::try_from(answers.len()).map_err(io::Error::other)?).await?;
        stdin.write_all(&answers).await?;
        stdin.flush().await?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).await?;
        let address = line.trim().parse().map_err(io::Error::other)?;
        Ok(FloorProcess { address, process_id, _child: child, _until_dropped: stdin })
    }
}

/// Runs the floor: reads the answers from standard input, prints its address, and serves until the input
/// ends.
///
/// The input is a big-endian `u32` length and a `StreamPermitsResponse` with the answers. `scripts/h2load.py`
/// writes it too.
///
/// # Errors
///
/// When the input is malformed, or no port is free.
pub async fn serve_until_parent_ends() -> io::Result<()> {
    let answers = tokio::task::spawn_blocking(read_responses).await.map_err(io::Error::other)??;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    let reading_input = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
    let input_closed = async {
        // An input that cannot be read has ended, too.
        let _ = reading_input.await;
    };
    Floor::new(answers).serve(listener, input_closed).await
}

fn read_responses() -> io::Result<RecordedResponses> {
    let mut stdin = io::stdin().lock();
    let mut length = [0; 4];
    stdin.read_exact(&mut length)?;
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    stdin.read_exact(&mut bytes)?;
    RecordedResponses::decode(&bytes)
}

/// A permit service that only returns recorded responses.
struct Floor {
    answers: Arc<RecordedResponses>,
}

impl Floor {
    fn new(answers: RecordedResponses) -> Floor {
        Floor { answers: Arc::new(answers) }
    }

    async fn serve(self, listener: TcpListener, stop: impl Future<Output = ()>) -> io::Result<()> {
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let server = tonic::transport::Server::builder()
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .add_service(PermitServiceServer::new(self));
        server.serve_with_incoming_shutdown(incoming, stop).await.map_err(io::Error::other)
    }
}

#[tonic::async_trait]
impl PermitService for Floor {
    async fn acquire_permit(
        &self,
        _: Request<v1::AcquirePermitRequest>,
    ) -> Result<Response<v1::AcquirePermitResponse>, Status> {
        Ok(Response::new(self.answers.acquired.clone()))
    }

    async fn acquire_permits(
        &self,
        request: Request<v1::AcquirePermitsRequest>,
    ) -> Result<Response<v1::AcquirePermitsResponse>, Status> {
        let requests = request.into_inner().requests;
        let mut results = Vec::with_capacity(requests.len());
        for _ in requests {
            let response = acquire_permit_result::Result::Response(self.answers.acquired.clone());
            results.push(AcquirePermitResult { result: Some(response) });
        }
        Ok(Response::new(v1::AcquirePermitsResponse { results }))
    }

    async fn renew_permit(
        &self,
        _: Request<v1::RenewPermitRequest>,
    ) -> Result<Response<v1::RenewPermitResponse>, Status> {
        Ok(Response::new(self.answers.renewed))
    }

    async fn heartbeat(
        &self,
        _: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        Ok(Response::new(v1::HeartbeatResponse {}))
    }

    async fn release_permit(
        &self,
        _: Request<v1::ReleasePermitRequest>,
    ) -> Result<Response<v1::ReleasePermitResponse>, Status> {
        Ok(Response::new(self.answers.released.clone()))
    }

    async fn report_feedback(
        &self,
        _: Request<v1::ReportFeedbackRequest>,
    ) -> Result<Response<v1::ReportFeedbackResponse>, Status> {
        Err(Status::unimplemented("no load reports what a vendor answered"))
    }

    async fn report_work(
        &self,
        _: Request<v1::ReportWorkRequest>,
    ) -> Result<Response<v1::ReportWorkResponse>, Status> {
        Err(Status::unimplemented("no load has pipelines or batches"))
    }

    async fn invalidate_results(
        &self,
        _: Request<v1::InvalidateResultsRequest>,
    ) -> Result<Response<v1::InvalidateResultsResponse>, Status> {
        Err(Status::unimplemented("no load has calls made for several requests"))
    }

    type StreamPermitsStream =
        std::pin::Pin<Box<dyn Stream<Item = Result<StreamPermitsResponse, Status>> + Send>>;

    async fn stream_permits(
        &self,
        request: Request<Streaming<v1::StreamPermitsRequest>>,
    ) -> Result<Response<Self::StreamPermitsStream>, Status> {
        let recorded = self.answers.clone();
        let answer_message = move |message: v1::StreamPermitsRequest| {
            let answers = message.calls.into_iter().map(|call| answer_call(&recorded, call)).collect();
            StreamPermitsResponse { answers, ..Default::default() }
        };
        let answers = request.into_inner().map(move |message| message.map(&answer_message));
        Ok(Response::new(Box::pin(answers)))
    }
}

fn answer_call(recorded: &RecordedResponses, call: v1::StreamCall) -> StreamAnswer {
    let answer = match call.call {
        Some(Call::Acquire(_)) | None => Answer::Acquired(recorded.acquired.clone()),
        Some(Call::Renew(_)) => Answer::Renewed(recorded.renewed),
        Some(Call::Release(_)) => Answer::Released(recorded.released.clone()),
    };
    StreamAnswer { id: call.id, answer: Some(answer) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_responses_survive_encoding_and_decoding() {
        let permit = v1::GrantedPermit { permit_id: "p0-1".to_owned(), ..v1::GrantedPermit::default() };
        let decision = Some(v1::acquire_permit_response::Decision::Granted(permit));
        let held_for = Some(prost_types::Duration { seconds: 1, nanos: 2 });
        let answers = RecordedResponses {
            acquired: v1::AcquirePermitResponse { decision },
            renewed: v1::RenewPermitResponse { lease: held_for },
            released: v1::ReleasePermitResponse { held_for, ..Default::default() },
        };
        assert_eq!(RecordedResponses::decode(&answers.clone().encode()).unwrap(), answers);
        assert!(RecordedResponses::decode(&[0xff]).is_err());
    }
}
