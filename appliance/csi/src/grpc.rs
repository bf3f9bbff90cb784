//! Serves gRPC on a Unix socket, and routes each call to its handler.

use crate::node::{self, Node};
use crate::wire::{Capabilities, Capability, Kind, NodeInfo, PluginInfo};
use crate::{attachments, snapshots, volumes};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::bytes::{Buf, BufMut};
use std::io;
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Result, Status};

const DRIVER_NAME: &str = "csi.plexus";

// Capabilities of the plugin.
const CONTROLLER_SERVICE: i32 = 1;
const ONLINE_EXPANSION: i32 = 1;
// Capabilities of the controller.
const CREATE_DELETE_VOLUME: i32 = 1;
const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const CLONE_VOLUME: i32 = 7;
const EXPAND_VOLUME: i32 = 9;
// Capabilities of the node.
const STAGE_UNSTAGE_VOLUME: i32 = 1;
const GET_VOLUME_STATS: i32 = 2;

/// Serves until SIGTERM, which the first process of a container would otherwise ignore.
pub(crate) async fn serve(
    listener: std::os::unix::net::UnixListener,
    node: Option<Node>,
    key_file: Option<PathBuf>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::UnixListener::from_std(listener)?;
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        let (stream, _) = tokio::select! {
            accepted = listener.accept() => accepted?,
            _ = terminate.recv() => return Ok(()),
        };
        let (node, key_file) = (node.clone(), key_file.clone());
        // In a task of its own, a call keeps its volume busy until it ends, even if its caller has given up.
        let service = hyper::service::service_fn(move |request| {
            tokio::spawn(answer(request, node.clone(), key_file.clone()))
        });
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}

/// Passes messages on as bytes, so that tonic's generic code is compiled once and not for each method.
struct Encoded;

impl tonic::codec::Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Encoded;
    type Decoder = Encoded;

    fn encoder(&mut self) -> Encoded {
        Encoded
    }

    fn decoder(&mut self) -> Encoded {
        Encoded
    }
}

impl tonic::codec::Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut tonic::codec::EncodeBuf<'_>) -> Result<()> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl tonic::codec::Decoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut tonic::codec::DecodeBuf<'_>) -> Result<Option<Vec<u8>>> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).into()))
    }
}

async fn answer(
    request: hyper::Request<Incoming>,
    node: Option<Node>,
    key_file: Option<PathBuf>,
) -> hyper::Response<tonic::body::Body> {
    let method = request.uri().path().trim_start_matches("/csi.v1.").to_owned();
    let handler = tower::service_fn(move |request: tonic::Request<Vec<u8>>| {
        let (method, node, message) = (method.clone(), node.clone(), request.into_inner());
        let key_file = key_file.clone();
        async move {
            let reply = match (method.strip_prefix("Node/").map(str::to_owned), node) {
                (Some(method), Some(node)) => {
                    tokio::task::spawn_blocking(move || call_node(&node, &method, &message))
                        .await
                        .map_err(|error| Status::internal(error.to_string()))?
                }
                _ => call(&method, &message, key_file.as_deref()).await,
            };
            reply
                .map(tonic::Response::new)
                .inspect_err(|error| eprintln!("{method}: {:?}: {}", error.code(), error.message()))
        }
    });
    tonic::server::Grpc::new(Encoded).unary(handler, request).await
}

fn decode<M: Message + Default>(message: &[u8]) -> Result<M> {
    M::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn services(values: &[i32]) -> Capabilities {
    let capability = |&value| Capability { service: Some(Kind { value }), volume_expansion: None };
    Capabilities { capabilities: values.iter().map(capability).collect() }
}

async fn call(method: &str, message: &[u8], key_file: Option<&Path>) -> Result<Vec<u8>> {
    Ok(match method {
        "Identity/Probe" => Vec::new(),
        "Identity/GetPluginInfo" => {
            PluginInfo { name: DRIVER_NAME.into(), vendor_version: env!("CARGO_PKG_VERSION").into() }
                .encode_to_vec()
        }
        "Identity/GetPluginCapabilities" => {
            let mut all = services(&[CONTROLLER_SERVICE]);
            all.capabilities
                .push(Capability { service: None, volume_expansion: Some(Kind { value: ONLINE_EXPANSION }) });
            all.encode_to_vec()
        }
        "Controller/ControllerGetCapabilities" => services(&[
            CREATE_DELETE_VOLUME,
            PUBLISH_UNPUBLISH_VOLUME,
            CREATE_DELETE_SNAPSHOT,
            CLONE_VOLUME,
            EXPAND_VOLUME,
        ])
        .encode_to_vec(),
        "Controller/CreateVolume" => volumes::create(decode(message)?).await?.encode_to_vec(),
        "Controller/DeleteVolume" => volumes::delete(decode(message)?).await?.encode_to_vec(),
        "Controller/ControllerExpandVolume" => volumes::expand(decode(message)?).await?.encode_to_vec(),
        "Controller/ValidateVolumeCapabilities" => volumes::validate(decode(message)?).await?.encode_to_vec(),
        "Controller/ControllerPublishVolume" => {
            attachments::attach(decode(message)?, key_file).await?.encode_to_vec()
        }
        "Controller/ControllerUnpublishVolume" => {
            attachments::detach(decode(message)?).await?.encode_to_vec()
        }
        "Controller/CreateSnapshot" => snapshots::create(decode(message)?).await?.encode_to_vec(),
        "Controller/DeleteSnapshot" => snapshots::delete(decode(message)?).await?.encode_to_vec(),
        _ => return Err(Status::unimplemented("this plugin does not serve the method")),
    })
}

fn call_node(node: &Node, method: &str, message: &[u8]) -> Result<Vec<u8>> {
    Ok(match method {
        "NodeGetInfo" => NodeInfo { node_id: node.id.clone() }.encode_to_vec(),
        "NodeGetCapabilities" => services(&[STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS]).encode_to_vec(),
        "NodeStageVolume" => node.stage(decode(message)?)?.encode_to_vec(),
        "NodeUnstageVolume" => node.unstage(decode(message)?)?.encode_to_vec(),
        "NodePublishVolume" => node::publish(node, decode(message)?)?.encode_to_vec(),
        "NodeUnpublishVolume" => node::unpublish(decode(message)?)?.encode_to_vec(),
        "NodeGetVolumeStats" => node::stats(decode(message)?)?.encode_to_vec(),
        _ => return Err(Status::unimplemented("this plugin does not serve the method")),
    })
}
