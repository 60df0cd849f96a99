//! Builds the DNS response (RFC 1035) to a query. Pure, except for the random order of addresses.
//!
//! A known name gets an empty response for record types that it lacks: a client that gets NXDOMAIN for the IPv6 address
//! of `db` discards the IPv4 address too (musl does). [`FORWARDED_TYPES`] lists the exceptions.

use std::net::{Ipv4Addr, Ipv6Addr};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, AAAA, PTR},
    },
};
use rand::seq::SliceRandom;

use super::lookup::{Found, View};

const REVERSE: &str = ".in-addr.arpa";
const REVERSE6: &str = ".ip6.arpa";
const TTL_OF_NAMES: u32 = 0;
/// Record types that are forwarded for an alias that may be a public domain. CNAME, MX and HTTPS are not, because
/// clients would bypass the service.
const FORWARDED_TYPES: [RecordType; 5] =
    [RecordType::TXT, RecordType::SOA, RecordType::NS, RecordType::CAA, RecordType::SRV];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Answer(Vec<u8>),
    /// Forward the query to the upstream servers.
    Outside,
    /// The message is not a query; send no response.
    None,
}

/// Builds the reply to a query. `view` is `None` for an unknown client.
pub(super) fn reply(question: &[u8], view: Option<&View<'_>>, transport: Transport) -> Reply {
    let Ok(message) = Message::from_vec(question) else { return Reply::None };
    if message.metadata.message_type != MessageType::Query {
        return Reply::None;
    }
    let [query] = message.queries.as_slice() else { return error(&message, ResponseCode::FormErr) };
    if message.metadata.op_code != OpCode::Query {
        return error(&message, ResponseCode::NotImp);
    }
    let Some(view) = view else { return error(&message, ResponseCode::Refused) };
    match records(query, view) {
        Some(Ok(records)) => answer(&message, records, transport),
        Some(Err(code)) => error(&message, code),
        // Forwarding would give an internal network a channel to the outside, albeit a narrow one.
        None if view.client.internal => error(&message, ResponseCode::NXDomain),
        None => Reply::Outside,
    }
}

/// The SERVFAIL response for a query that no upstream server answered.
pub(super) fn failure(question: &[u8]) -> Reply {
    Message::from_vec(question).map_or(Reply::None, |message| error(&message, ResponseCode::ServFail))
}

fn records(query: &Query, view: &View<'_>) -> Option<Result<Vec<Record>, ResponseCode>> {
    if query.query_class() != DNSClass::IN {
        return None;
    }
    let text = query.name().to_ascii().to_ascii_lowercase();
    let text = text.trim_end_matches('.');
    let reverse6 = || view.v4(text.strip_suffix(REVERSE6).and_then(reversed6)?);
    if let Some(address) = text.strip_suffix(REVERSE).and_then(reversed).or_else(reverse6) {
        return match view.name(address) {
            Ok(Some(name)) if query.query_type() == RecordType::PTR => {
                let name = Name::from_ascii(format!("{name}.")).ok()?;
                Some(Ok(vec![Record::from_rdata(query.name().clone(), TTL_OF_NAMES, RData::PTR(PTR(name)))]))
            }
            Ok(Some(_)) => Some(Ok(Vec::new())),
            Ok(None) => Some(Err(ResponseCode::NXDomain)),
            Err(_) => None,
        };
    }
    if FORWARDED_TYPES.contains(&query.query_type()) && view.is_domain(text) && !view.client.internal {
        return None;
    }
    let Found { mut addresses, ttl } = view.addresses(text)?;
    // Most clients take the first.
    addresses.shuffle(&mut rand::rng());
    let data: Vec<RData> = match query.query_type() {
        RecordType::A => addresses.into_iter().map(|address| RData::A(A(address))).collect(),
        RecordType::AAAA => {
            addresses.into_iter().filter_map(|address| view.v6(address)).map(|v6| RData::AAAA(AAAA(v6))).collect()
        }
        _ => Vec::new(),
    };
    Some(Ok(data.into_iter().map(|data| Record::from_rdata(query.name().clone(), ttl, data)).collect()))
}

/// Parses the `4.3.2.1` prefix of a reverse lookup name.
fn reversed(text: &str) -> Option<Ipv4Addr> {
    let [d, c, b, a] = text.parse::<Ipv4Addr>().ok()?.octets();
    Some(Ipv4Addr::new(a, b, c, d))
}

/// Parses the prefix of an IPv6 reverse lookup name: 32 hex digits in reverse order.
fn reversed6(text: &str) -> Option<Ipv6Addr> {
    let digits: Vec<&str> = text.split('.').collect();
    let is_whole = digits.len() == 32 && digits.iter().all(|digit| digit.len() == 1);
    let number = digits.into_iter().rev().collect::<String>();
    u128::from_str_radix(&number, 16).ok().filter(|_| is_whole).map(Ipv6Addr::from)
}

fn answer(question: &Message, records: Vec<Record>, transport: Transport) -> Reply {
    let mut response = response(question, ResponseCode::NoError);
    response.insert_answers(records);
    let limit = usize::from(question.max_payload());
    // A truncated response keeps the records that fit: musl before 1.2.4 and busybox do not retry over TCP.
    loop {
        let Ok(bytes) = response.to_vec() else { return error(question, ResponseCode::ServFail) };
        if transport == Transport::Tcp || bytes.len() <= limit || response.answers.is_empty() {
            return Reply::Answer(bytes);
        }
        response.metadata.truncation = true;
        // The header and the question do not shrink, so this can take another round.
        response.answers.truncate(response.answers.len() * limit / bytes.len());
    }
}

fn error(question: &Message, code: ResponseCode) -> Reply {
    encoded(&response(question, code))
}

fn encoded(response: &Message) -> Reply {
    response.to_vec().map_or(Reply::None, Reply::Answer)
}

fn response(question: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(question.metadata.id, question.metadata.op_code);
    response.metadata.recursion_desired = question.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(question.queries.iter().cloned());
    response
}
