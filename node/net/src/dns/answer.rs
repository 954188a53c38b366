//! Builds the DNS server's reply to one request. Pure, except for the clock that TSIG signatures need.

use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, HashCompressor, PushError};
use domain::base::{Message, MessageBuilder};
use domain::rdata::tsig::{Time48, Tsig};
use domain::tsig::{Key, ServerSequence};

use super::zone_set::{ServedZone, ZoneSet};

/// The size limit of a UDP reply without EDNS.
const MAX_PLAIN_UDP_BYTES: usize = 512;
/// The size limit of a UDP reply with EDNS, even if the client offers more.
const MAX_EDNS_UDP_BYTES: u16 = 1232;
/// The maximum size of a transfer message, in bytes. Compression pointers only reach the first 16 KiB (RFC 1035,
/// 4.1.4). In a larger message, the DNS library would write pointers beyond that, which no client can read. Any single
/// record fits into this size.
const MAX_TRANSFER_MESSAGE: usize = 16_000;

type MessageBuffer = HashCompressor<Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

pub(super) enum Reply {
    /// Not a request: send nothing.
    Drop,
    Message(Vec<u8>),
    Transfer(Box<Transfer>),
}

/// Replies to a request. If the DNS library panics on malformed input, the request is dropped.
pub(super) fn reply_or_drop(zones: &ZoneSet, request: &[u8], client: IpAddr, transport: Transport) -> Reply {
    catch_unwind(AssertUnwindSafe(|| build_reply(zones, request, client, transport))).unwrap_or_else(|_| {
        tracing::error!(from = %client, length = request.len(), "dropped a DNS request that the parser panicked on");
        Reply::Drop
    })
}

pub(super) fn build_reply(zones: &ZoneSet, request: &[u8], client: IpAddr, transport: Transport) -> Reply {
    let Ok(mut message) = Message::from_octets(request.to_vec()) else { return Reply::Drop };
    if message.header().qr() {
        return Reply::Drop;
    }
    let signer = match ServerSequence::request(&zones.keys, &mut message, Time48::now()) {
        Ok(signer) => signer,
        Err(error) => {
            let reply = builder().and_then(|builder| match has_signature(&message) {
                // The library removes only a valid signature from `message`. An invalid signature is still there,
                // and the error reply is built from it.
                true => error.build_message(&message, builder).ok(),
                false => Some(builder.start_error(&message, Rcode::FORMERR).additional()),
            });
            return reply.map_or(Reply::Drop, |reply| Reply::Message(reply.finish().into_target()));
        }
    };
    let request = Request { message, signer, transport };
    if request.message.opt().is_some_and(|opt| opt.version() > 0) {
        let reply = request.start_reply(Rcode::NOERROR);
        return request.finish(reply, OptRcode::BADVERS);
    }
    match request.authorize(zones, client) {
        Ok((zone, Rtype::SOA)) => request.soa_reply(&zone),
        Ok((zone, Rtype::IXFR)) if transport == Transport::Udp => request.soa_reply(&zone),
        // IXFR is answered with a full transfer (RFC 1995, 4): zones are small, and no history is kept.
        Ok((zone, Rtype::AXFR | Rtype::IXFR)) if transport == Transport::Tcp => {
            let has_edns = request.message.opt().is_some();
            Reply::Transfer(Box::new(Transfer {
                zone,
                next_record: 0,
                has_edns,
                question: request.message,
                signer: request.signer,
            }))
        }
        Ok(_) => request.error_reply(Rcode::REFUSED),
        Err(rcode) => request.error_reply(rcode),
    }
}

/// Whether a message ends in a readable signature (RFC 8945, 5.2). The library panics when it builds a signature error
/// for any other message.
fn has_signature(message: &Message<Vec<u8>>) -> bool {
    let Ok(mut section) = message.additional() else { return false };
    while let Some(Ok(record)) = section.next() {
        match record.into_record::<Tsig<_, _>>() {
            Ok(None) => {}
            Ok(Some(_)) => return section.next().is_none(),
            Err(_) => return false,
        }
    }
    false
}

fn builder() -> Option<MessageBuilder<MessageBuffer>> {
    MessageBuilder::from_target(HashCompressor::new(Vec::new())).ok()
}

/// A request whose signature, if any, is valid.
struct Request {
    message: Message<Vec<u8>>,
    signer: Option<ServerSequence<Key>>,
    transport: Transport,
}

impl Request {
    /// Returns the requested zone, if the client is allowed to read it, and the query type.
    fn authorize(&self, zones: &ZoneSet, client: IpAddr) -> Result<(Arc<ServedZone>, Rtype), Rcode> {
        if self.message.header().opcode() != Opcode::QUERY {
            return Err(Rcode::REFUSED);
        }
        let question = self.message.sole_question().map_err(|_| Rcode::FORMERR)?;
        let name = question.qname().to_string().to_ascii_lowercase();
        let key = self.signer.as_ref().map(|signer| signer.key().name());
        let zone = zones.zone(name.trim_end_matches('.')).filter(|zone| zone.allows(client, key));
        match (zone, question.qclass()) {
            (Some(zone), Class::IN) => Ok((zone.clone(), question.qtype())),
            (Some(_) | None, _) => Err(Rcode::REFUSED),
        }
    }

    fn soa_reply(self, zone: &ServedZone) -> Reply {
        let reply = self.start_reply(Rcode::NOERROR).and_then(|mut answer| {
            answer.header_mut().set_aa(true);
            answer.push(&zone.soa).ok()?;
            Some(answer)
        });
        self.finish(reply, OptRcode::NOERROR)
    }

    fn error_reply(self, rcode: Rcode) -> Reply {
        let reply = self.start_reply(rcode);
        self.finish(reply, rcode.into())
    }

    fn start_reply(&self, rcode: Rcode) -> Option<AnswerBuilder<MessageBuffer>> {
        // Despite its name, `start_error` begins a reply with any `rcode`, including `NOERROR`.
        Some(builder()?.start_error(&self.message, rcode))
    }

    /// Signs the reply, and truncates it if it does not fit into a datagram. A request with an OPT record gets one back
    /// (RFC 6891, 6.1.1); only the OPT record can hold the upper bits of `rcode`.
    fn finish(self, answer: Option<AnswerBuilder<MessageBuffer>>, rcode: OptRcode) -> Reply {
        let Some(answer) = answer else { return Reply::Drop };
        let offered_size = self.message.opt().map(|opt| opt.udp_payload_size());
        let opt_rcode = offered_size.map(|_| rcode);
        let full_reply = sign_and_encode(answer.additional(), opt_rcode, self.signer.clone());
        let limit = match (self.transport, offered_size) {
            (Transport::Tcp, _) => usize::from(u16::MAX),
            (Transport::Udp, Some(size)) => usize::from(size.min(MAX_EDNS_UDP_BYTES)).max(MAX_PLAIN_UDP_BYTES),
            (Transport::Udp, None) => MAX_PLAIN_UDP_BYTES,
        };
        match full_reply {
            Ok(bytes) if bytes.len() <= limit => Reply::Message(bytes),
            Ok(_) => {
                let Some(mut truncated_reply) = self.start_reply(Rcode::NOERROR) else { return Reply::Drop };
                truncated_reply.header_mut().set_tc(true);
                sign_and_encode(truncated_reply.additional(), opt_rcode, self.signer)
                    .map_or(Reply::Drop, Reply::Message)
            }
            Err(_) => Reply::Drop,
        }
    }
}

/// Adds an OPT record if `opt_rcode` is given, and then the signature, which must be the last record.
fn sign_and_encode(
    mut message: AdditionalBuilder<MessageBuffer>,
    opt_rcode: Option<OptRcode>,
    signer: Option<ServerSequence<Key>>,
) -> Result<Vec<u8>, PushError> {
    if let Some(rcode) = opt_rcode {
        add_opt(&mut message, rcode)?;
    }
    if let Some(mut signer) = signer {
        signer.answer(&mut message, Time48::now())?;
    }
    Ok(message.finish().into_target())
}

fn add_opt(message: &mut AdditionalBuilder<MessageBuffer>, rcode: OptRcode) -> Result<(), PushError> {
    message.opt(|opt| {
        opt.set_udp_payload_size(MAX_EDNS_UDP_BYTES);
        opt.set_rcode(rcode);
        Ok(())
    })
}

/// A zone transfer: the SOA, all other records, the SOA again (RFC 5936, 2.2).
pub(super) struct Transfer {
    zone: Arc<ServedZone>,
    /// Index of the next record, counting both SOAs.
    next_record: usize,
    /// Whether the request has an OPT record.
    has_edns: bool,
    question: Message<Vec<u8>>,
    signer: Option<ServerSequence<Key>>,
}

impl Transfer {
    /// The next message; `None` after the last one.
    ///
    /// # Errors
    /// A record does not fit into any message; the transfer must be aborted.
    pub(super) fn next(&mut self) -> Option<Result<Vec<u8>, PushError>> {
        (self.next_record < self.zone.records.len() + 2).then(|| self.build_message())
    }

    fn build_message(&mut self) -> Result<Vec<u8>, PushError> {
        let mut builder = builder().ok_or(PushError::ShortBuf)?;
        builder.set_push_limit(MAX_TRANSFER_MESSAGE);
        let mut answer = builder.start_answer(&self.question, Rcode::NOERROR)?;
        answer.header_mut().set_aa(true);
        let first_index = self.next_record;
        let last_index = self.zone.records.len() + 1;
        while self.next_record <= last_index {
            let is_soa = self.next_record == 0 || self.next_record == last_index;
            let record = if is_soa { &self.zone.soa } else { &self.zone.records[self.next_record - 1] };
            match answer.push(record) {
                Ok(()) => self.next_record += 1,
                Err(_) if self.next_record > first_index => break,
                Err(error) => return Err(error),
            }
        }
        answer.clear_push_limit();
        let mut message = answer.additional();
        if self.has_edns && first_index == 0 {
            add_opt(&mut message, OptRcode::NOERROR)?;
        }
        if let Some(signer) = &mut self.signer {
            signer.answer(&mut message, Time48::now())?;
        }
        Ok(message.finish().into_target())
    }
}
