//! The messages of etcd's v3 API, reduced to the fields that this crate uses.
//!
//! They are written by hand so that building needs no `protoc`. A `oneof` appears as optional
//! fields, which have the same encoding.

use bytes::Bytes;
use prost::Message;

/// A request, with its gRPC method and the type of its response.
pub(crate) trait Request: Message {
    const METHOD: &'static str;
    type Response: Message + Default;

    /// Returns whether this request only reads.
    fn is_read(&self) -> bool {
        false
    }
}

macro_rules! methods {
    ($($request:ty => $response:ty, $method:literal;)*) => {$(
        impl Request for $request {
            const METHOD: &'static str = concat!("/etcdserverpb.", $method);
            type Response = $response;
        }
    )*};
}

impl Request for Txn {
    const METHOD: &'static str = "/etcdserverpb.KV/Txn";
    type Response = TxnResponse;

    fn is_read(&self) -> bool {
        self.compare.is_empty() && self.success.iter().all(|op| op.range.is_some())
    }
}

impl Request for Range {
    const METHOD: &'static str = "/etcdserverpb.KV/Range";
    type Response = RangeResponse;

    fn is_read(&self) -> bool {
        true
    }
}

methods! {
    LeaseGrant => LeaseResponse, "Lease/LeaseGrant";
    LeaseRevoke => Empty, "Lease/LeaseRevoke";
    LeaseKeepAlive => LeaseResponse, "Lease/LeaseKeepAlive";
    LeaseTimeToLive => LeaseResponse, "Lease/LeaseTimeToLive";
    Watch => WatchResponse, "Watch/Watch";
    Authenticate => AuthenticateResponse, "Auth/Authenticate";
    MemberList => MemberListResponse, "Cluster/MemberList";
    MemberStatus => MemberStatusResponse, "Maintenance/Status";
}

#[derive(Message)]
pub(crate) struct Empty {}

#[derive(Clone, Copy, Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = 1)]
    pub(crate) cluster_id: u64,
    #[prost(uint64, tag = 2)]
    pub(crate) member_id: u64,
    #[prost(int64, tag = 3)]
    pub(crate) revision: i64,
    /// The term of the last log entry that the responding member has applied.
    #[prost(uint64, tag = 4)]
    pub(crate) raft_term: u64,
}

#[derive(Clone, Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(int64, tag = 2)]
    pub(crate) create_revision: i64,
    #[prost(int64, tag = 3)]
    pub(crate) mod_revision: i64,
    #[prost(bytes = "bytes", tag = 5)]
    pub(crate) value: Bytes,
    #[prost(int64, tag = 6)]
    pub(crate) lease: i64,
}

#[derive(Message)]
pub(crate) struct Txn {
    #[prost(message, repeated, tag = 1)]
    pub(crate) compare: Vec<Compare>,
    #[prost(message, repeated, tag = 2)]
    pub(crate) success: Vec<Op>,
    #[prost(message, repeated, tag = 3)]
    pub(crate) failure: Vec<Op>,
}

#[derive(Message)]
pub(crate) struct Compare {
    #[prost(int32, tag = 1)]
    pub(crate) result: i32,
    #[prost(int32, tag = 2)]
    pub(crate) target: i32,
    #[prost(bytes = "bytes", tag = 3)]
    pub(crate) key: Bytes,
    #[prost(int64, optional, tag = 5)]
    pub(crate) create_revision: Option<i64>,
    #[prost(int64, optional, tag = 6)]
    pub(crate) mod_revision: Option<i64>,
    #[prost(bytes = "bytes", optional, tag = 7)]
    pub(crate) value: Option<Bytes>,
    #[prost(bytes = "bytes", tag = 64)]
    pub(crate) range_end: Bytes,
}

#[derive(Clone, Message)]
pub(crate) struct Op {
    #[prost(message, optional, tag = 1)]
    pub(crate) range: Option<Range>,
    #[prost(message, optional, tag = 2)]
    pub(crate) put: Option<Put>,
    #[prost(message, optional, tag = 3)]
    pub(crate) delete: Option<Delete>,
}

#[derive(Clone, Message)]
pub(crate) struct Range {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) range_end: Bytes,
    #[prost(int64, tag = 3)]
    pub(crate) limit: i64,
    #[prost(int64, tag = 4)]
    pub(crate) revision: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Put {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) value: Bytes,
    #[prost(int64, tag = 3)]
    pub(crate) lease: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Delete {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
}

#[derive(Message)]
pub(crate) struct TxnResponse {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(bool, tag = 2)]
    pub(crate) succeeded: bool,
    #[prost(message, repeated, tag = 3)]
    pub(crate) responses: Vec<OpResponse>,
}

#[derive(Message)]
pub(crate) struct OpResponse {
    #[prost(message, optional, tag = 1)]
    pub(crate) range: Option<RangeResponse>,
}

#[derive(Message)]
pub(crate) struct RangeResponse {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(message, repeated, tag = 2)]
    pub(crate) kvs: Vec<KeyValue>,
}

#[derive(Message)]
pub(crate) struct LeaseGrant {
    #[prost(int64, tag = 1)]
    pub(crate) ttl: i64,
}

#[derive(Message)]
pub(crate) struct LeaseRevoke {
    #[prost(int64, tag = 1)]
    pub(crate) id: i64,
}

#[derive(Message)]
pub(crate) struct LeaseKeepAlive {
    #[prost(int64, tag = 1)]
    pub(crate) id: i64,
}

#[derive(Message)]
pub(crate) struct LeaseTimeToLive {
    #[prost(int64, tag = 1)]
    pub(crate) id: i64,
}

/// The fields that the responses to a grant, a keep-alive and a TTL query have in common.
#[derive(Message)]
pub(crate) struct LeaseResponse {
    #[prost(int64, tag = 2)]
    pub(crate) id: i64,
    #[prost(int64, tag = 3)]
    pub(crate) ttl: i64,
}

#[derive(Message)]
pub(crate) struct Watch {
    #[prost(message, required, tag = 1)]
    pub(crate) create: WatchCreate,
}

#[derive(Message)]
pub(crate) struct WatchCreate {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) range_end: Bytes,
}

#[derive(Message)]
pub(crate) struct WatchResponse {
    #[prost(bool, tag = 4)]
    pub(crate) canceled: bool,
    #[prost(string, tag = 6)]
    pub(crate) cancel_reason: String,
    #[prost(message, repeated, tag = 11)]
    pub(crate) events: Vec<Event>,
}

#[derive(Message)]
pub(crate) struct Event {
    /// An enumeration in which a put is 0 and a deletion is 1.
    #[prost(bool, tag = 1)]
    pub(crate) is_delete: bool,
    #[prost(message, required, tag = 2)]
    pub(crate) kv: KeyValue,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct Authenticate {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(string, tag = 2)]
    pub(crate) password: String,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct AuthenticateResponse {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(string, tag = 2)]
    pub(crate) token: String,
}

#[derive(Message)]
pub(crate) struct MemberList {}

#[derive(Message)]
pub(crate) struct MemberListResponse {
    #[prost(message, repeated, tag = 2)]
    pub(crate) members: Vec<Member>,
}

#[derive(Message)]
pub(crate) struct Member {
    #[prost(uint64, tag = 1)]
    pub(crate) id: u64,
    #[prost(bool, tag = 5)]
    pub(crate) is_learner: bool,
}

#[derive(Message)]
pub(crate) struct MemberStatus {}

#[derive(Message)]
pub(crate) struct MemberStatusResponse {
    #[prost(string, tag = 2)]
    pub(crate) version: String,
    #[prost(int64, tag = 3)]
    pub(crate) db_size: i64,
    #[prost(string, repeated, tag = 8)]
    pub(crate) errors: Vec<String>,
}
