//! Lists every way into a node, from the routes that it registers, and calls each as an unknown client.
//!
//! The list is in `tests/entry-points.txt`; `UPDATE_GOLDENFILES=1` writes it. The Python tests walk it with real
//! processes and wrong certificates, and need a request for each new line.

use std::collections::{BTreeMap, BTreeSet};

use http_body_util::BodyExt as _;
use prost::Message as _;
use prost_types::{FileDescriptorSet, MethodDescriptorProto};
use tonic::body::Body;
use tower::ServiceExt as _;

use super::*;
use crate::env::{FrameHandler, Refusal};
use crate::network::PeerProtocol;
use crate::security::{Access, Authenticator, Credentials, Denied, Evidence};

struct KnowsNobody;

impl Authenticator for KnowsNobody {
    fn client(&self, _: &Evidence) -> Result<Arc<Access>, Denied> {
        Err(Denied::Unauthenticated("no".to_owned()))
    }

    fn peer(&self, evidence: &Evidence) -> Result<(), Denied> {
        self.client(evidence).map(drop)
    }
}

impl FrameHandler for KnowsNobody {
    fn receive(&self, _: bytes::Bytes) -> Result<(), Refusal> {
        panic!("the frame of an unknown peer was read")
    }
}

/// All methods of gRPC, by their paths.
pub fn grpc_methods() -> BTreeMap<String, MethodDescriptorProto> {
    let sets = [
        &include_bytes!("../../../proto/generated.binpb")[..],
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut methods = BTreeMap::new();
    for file in sets
        .into_iter()
        .flat_map(|set| FileDescriptorSet::decode(set).unwrap().file)
    {
        for service in &file.service {
            let name = format!("/{}.{}/", file.package(), service.name()).replace("/.", "/");
            methods.extend(
                service
                    .method
                    .iter()
                    .map(|method| (format!("{name}{}", method.name()), method.clone())),
            );
        }
    }
    methods
}

/// The protocol and the path of each route. A router shows its paths only in its debug format.
pub fn registered(routes: Routes) -> BTreeSet<(&'static str, String)> {
    let methods = grpc_methods();
    let (text, mut all) = (format!("{:?}", routes.into_axum_router()), BTreeSet::new());
    for path in text
        .split('"')
        .filter(|path| path.starts_with('/') && *path != "/" && !path.contains("fallback"))
    {
        let before = all.len();
        match path.strip_suffix("{*rest}") {
            Some(service) => all.extend(
                methods
                    .keys()
                    .filter(|method| method.starts_with(service))
                    .map(|method| ("grpc", method.clone())),
            ),
            None => all.extend([("http", path.replace(['{', '*', '}'], ""))]),
        }
        assert!(all.len() > before, "{path} has no descriptor");
    }
    all
}

async fn expect_refusal(channel: &Channel, protocol: &str, path: &str) -> &'static str {
    let request = http::Request::post(path).header("content-type", format!("application/{protocol}"));
    let (head, body) = channel
        .clone()
        .oneshot(request.body(Body::empty()).unwrap())
        .await
        .unwrap()
        .into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    match (
        head.status.as_u16(),
        Status::from_header_map(&head.headers).map(|status| status.code()),
    ) {
        (200, Some(Code::Unauthenticated)) if body.is_empty() => "UNAUTHENTICATED",
        (401, None) if body.ends_with(b"\"detail\":\"no\"}\n") => "401",
        _ => panic!("an unknown client gets {head:?} {body:?} at {path}"),
    }
}

#[tokio::test]
async fn an_unknown_client_gets_nothing_at_any_entry_point() {
    let security = Security::new(Credentials::default(), Arc::new(KnowsNobody));
    let (clients, peers) = (
        Listener::bind("127.0.0.1:0").await.unwrap(),
        server::bind("127.0.0.1:0").await.unwrap(),
    );
    let addresses = [&clients.0, &peers].map(|listener| listener.local_addr().unwrap());
    let network = GrpcNetwork::new(security.clone(), PeerProtocol::Grpc);
    TokioSpawn.spawn(
        "peers",
        Box::pin(crate::network::grpc::serve(
            peers,
            Arc::new(KnowsNobody),
            network,
            Box::pin(std::future::pending()),
        )),
    );
    let (double, asked) = mpsc::unbounded_channel();
    let serving = async move {
        let stop = CancellationToken::new();
        let all = all_routes(Double::new(double), security.clone(), stop.clone());
        clients.serve_routes(bounds(&options(), &security), 1, all, stop).await;
    };
    TokioSpawn.spawn("clients", Box::pin(serving));

    let forwarded = registered(forwarded_routes())
        .into_iter()
        .map(|(protocol, path)| (protocol, format!("{}{path}", crate::wire::FORWARDED_PATH)));
    let frames = PeerProtocol::ALL.map(|protocol| {
        (
            if protocol == PeerProtocol::Grpc { "grpc" } else { "http" },
            protocol.path().to_owned(),
        )
    });
    let mut for_clients = registered(routes(&options()));
    // The debug format does not distinguish the path of the web page from a fallback.
    for_clients.insert(("http", "/".to_owned()));
    let ports = [("clients", for_clients), ("peers", forwarded.chain(frames).collect())];
    let mut list =
        "# Generated by src/api/tests/entry_points.rs: port, protocol, path, what an unknown client gets.\n".to_owned();
    for ((port, paths), address) in ports.into_iter().zip(addresses) {
        for (protocol, path) in paths {
            let channel = Channel::from_shared(format!("http://{address}"))
                .unwrap()
                .connect_lazy();
            list += &format!(
                "{port:8}{protocol:5}{path:66}{}\n",
                expect_refusal(&channel, protocol, &path).await
            );
        }
    }
    assert!(asked.is_empty());
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/entry-points.txt");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        #[expect(clippy::disallowed_methods, reason = "the list is a source file")]
        std::fs::write(path, &list).unwrap();
    }
    assert_eq!(
        std::fs::read_to_string(path).unwrap(),
        list,
        "the entry points have changed"
    );
}
