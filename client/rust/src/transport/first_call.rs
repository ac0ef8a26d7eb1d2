//! Makes gRPC calls to a node that has never responded to this client.
//!
//! A tonic channel fails only one call for each failed connection attempt. If packets are dropped, a thousand
//! calls would take a thousand seconds to fail. So the first connect timeout fails all other unsent calls
//! too.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::sync::Notify;
use tonic::{
    ConnectError,
    body::Body,
    codegen::{Service, StdError},
    transport::Channel,
};

/// What happens to the request's message. The body and the `unreachable` signal race to decide this.
#[derive(PartialEq, Eq)]
enum Delivery {
    /// The body has begun to send data, so the call must run to its end.
    Sent,
    /// The call has failed early, so the body sends only empty frames.
    Withheld,
}

/// Makes the gRPC call, but fails early if another call's attempt to connect to the node times out, which
/// `unreachable` signals. A call fails early only if its message has not been sent, and the message is then
/// never sent.
pub(super) async fn call(
    mut channel: Channel,
    request: Request<Body>,
    unreachable: &Notify,
) -> Result<Response<Body>, StdError> {
    let delivery = Arc::new(OnceLock::new());
    let delivery_for_body = delivery.clone();
    let (head, body) = request.into_parts();
    let body = body.map_frame(move |frame| {
        let may_send = *delivery_for_body.get_or_init(|| Delivery::Sent) == Delivery::Sent;
        if may_send { frame } else { Frame::data(Bytes::new()) }
    });
    let request = Request::from_parts(head, Body::new(body));

    let mut call = pin!(async {
        poll_fn(|context| channel.poll_ready(context)).await?;
        Ok(channel.call(request).await?)
    });
    tokio::select! {
        biased;
        result = &mut call => result,
        () = unreachable.notified() => {
            let was_sent = *delivery.get_or_init(|| Delivery::Withheld) == Delivery::Sent;
            if was_sent {
                call.await
            } else {
                Err(ConnectError("no connection could be made in time".into()).into())
            }
        }
    }
}
