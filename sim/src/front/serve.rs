//! The node side: accepts each request once, passes it to the node, and sends the reply back.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use kapu::env::Spawn;
use kapu::error::RequestError;
use kapu::lock::Outcome;
use kapu::service::{Forwarder, LockHandle};
use kapu::trace::{self, Trace};
use kapu::types::{ClusterId, Term};
use kapu::wire::{decode_request, encode_reply, encode_status, pb, timeout_of};
use prost::Message;

use super::SimCaller;
use super::frame::{Frame, Kind};
use super::taken::Taken;
use crate::cluster::Started;
use crate::world::links::Port;
use crate::world::network::FORWARD_PORT;

/// Serves clients on `port` until the node's process ends. The session is drawn from madsim's random stream, so each
/// process has a different one.
pub async fn serve(started: Started) {
    let (handle, port) = (LockHandle::new(started.node), started.clients);
    let session = madsim::rand::random::<u64>() | 1;
    let forwarder = {
        let (clock, spawn) = (started.clock, Arc::clone(&started.spawn));
        let peers = SimCaller::between_nodes(started.peers, Arc::clone(&clock), &*spawn);
        Forwarder::new(handle.clone(), Arc::new(peers), clock, spawn)
    };
    let mut accepted = Taken::default();
    loop {
        let (from, bytes) = port.recv().await;
        let Some(frame) = Frame::decode(&bytes) else { continue };
        let answer = |kind, body| send(&port, from, (kind, session, frame.id), body);
        match frame.kind {
            Kind::Hello => answer(Kind::Welcome, Bytes::new()),
            Kind::AskStatus => answer(
                Kind::Status,
                encode_status(handle.node().status()).encode_to_vec().into(),
            ),
            Kind::Request if frame.session != session => answer(Kind::Reset, Bytes::new()),
            Kind::Request if accepted.is_new(from, frame.id) => {
                submit((&forwarder, &*started.spawn), &port, from, session, &frame)
            }
            // A duplicate, or a kind of datagram that only clients receive.
            Kind::Request | Kind::Welcome | Kind::Reply | Kind::Reset | Kind::Status => {}
        }
    }
}

/// The counterpart of `Pipeline::submit` in `src/api/grpc/pipeline.rs`, which needs gRPC. Keep their checks equal. In
/// production, the port for peers has no forwarder; here, an assertion checks that no node asks for one.
fn submit((forwarder, spawn): (&Forwarder, &dyn Spawn), port: &Port, from: SocketAddr, session: u64, frame: &Frame) {
    let Ok(request) = pb::PipelineRequest::decode(frame.body.clone()) else {
        return;
    };
    let (handle, forward, term) = (forwarder.own(), request.forward, Term(request.term));
    let (timeout, accepted) = (
        timeout_of(&request),
        handle.check_cluster(ClusterId(request.cluster_id)),
    );
    let (id, checked) = decode_request(request);
    let (port, frame_id) = (port.clone(), frame.id);
    let reply = move |result: Result<Outcome, RequestError>| {
        let body = encode_reply(id, &result).encode_to_vec().into();
        send(&port, from, (Kind::Reply, session, frame_id), body);
    };
    let checked = accepted.and_then(|()| checked.map_err(RequestError::from));
    match checked.and_then(|request| handle.check_term(&request, term).map(|()| request)) {
        Ok(request) if forward && handle.node().cluster().is_some() => {
            let forwarder = forwarder.clone();
            let forwarded = async move {
                assert_ne!(
                    from.port(),
                    FORWARD_PORT,
                    "a forwarded request is never forwarded again"
                );
                reply(forwarder.request(request, timeout).await);
            };
            spawn.spawn("forwarded request", Box::pin(forwarded));
        }
        Ok(request) => {
            // Older nodes cannot read a command with a trace.
            let trace = frame_id.is_multiple_of(4).then_some(Trace {
                id: [1; 16],
                span: [2; 8],
            });
            trace::call_in(trace, || handle.submit(request, timeout, Box::new(reply)));
        }
        Err(error) => reply(Err(error)),
    }
}

fn send(port: &Port, to: SocketAddr, (kind, session, id): (Kind, u64, u64), body: Bytes) {
    let frame = Frame {
        kind,
        session,
        id,
        body,
    };
    port.send(to, frame.encode());
}
