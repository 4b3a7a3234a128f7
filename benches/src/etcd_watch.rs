//! The calls with which `watchers` changes and watches one key of etcd.

use futures::stream::{self, BoxStream, StreamExt as _};
use http::uri::PathAndQuery;
use tonic::Request;
use tonic::transport::Channel;

use crate::cluster::{EtcdPut, call};
use crate::sandbox::TOKEN_BYTES;

const KEY: &[u8] = b"token";

/// Some fields of `etcdserverpb.WatchRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// The header of a `PutResponse` or a `WatchResponse`.
#[derive(Clone, PartialEq, prost::Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "3")]
    revision: u64,
}

impl Response {
    fn revision(self) -> u64 {
        self.header.map_or(0, |header| header.revision)
    }
}

/// Writes a token, and returns its revision.
pub(crate) async fn change(channel: Channel) -> anyhow::Result<u64> {
    let put = EtcdPut {
        key: KEY.to_vec(),
        value: vec![b'x'; TOKEN_BYTES],
    };
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
    Ok(call::<_, Response>(channel, path, put).await?.revision())
}

/// Opens a stream with one watch, and returns the revisions of its changes.
pub(crate) async fn watch(channel: Channel) -> anyhow::Result<BoxStream<'static, u64>> {
    let create = Some(WatchCreateRequest { key: KEY.to_vec() });
    let requests = stream::iter([WatchRequest { create }]).chain(stream::pending());

    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let codec = tonic_prost::ProstCodec::<WatchRequest, Response>::default();
    let opened = client
        .streaming(Request::new(requests), path, codec)
        .await?;

    let mut responses = opened.into_inner();
    responses.message().await?;
    Ok(responses
        .map(|response| response.map_or(0, Response::revision))
        .boxed())
}
