//! Builds the reply to one request. Pure, except for the clock that signatures need.

use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, HashCompressor, PushError};
use domain::base::{Message, MessageBuilder};
use domain::rdata::tsig::{Time48, Tsig};
use domain::tsig::{Key, ServerSequence};

use super::zone_set::{ServedZone, ZoneSet};

/// Size limit of a UDP reply, in bytes: without EDNS, and with it whatever size the client offers.
const MAX_PLAIN_UDP_BYTES: usize = 512;
const MAX_EDNS_UDP_BYTES: u16 = 1232;
/// Bytes of each transfer message to fill. Compression pointers only reach the first 16 KiB (RFC 1035, 4.1.4), but the
/// library writes pointers beyond that, which no client can read. Any single record fits.
const MAX_TRANSFER_MESSAGE: usize = 16_000;

type Target = HashCompressor<Vec<u8>>;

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
pub(super) fn reply_or_drop(zones: &ZoneSet, request: &[u8], from: IpAddr, transport: Transport) -> Reply {
    catch_unwind(AssertUnwindSafe(|| build_reply(zones, request, from, transport))).unwrap_or_else(|_| {
        tracing::error!(%from, length = request.len(), "dropped a DNS request that the parser panicked on");
        Reply::Drop
    })
}

pub(super) fn build_reply(zones: &ZoneSet, request: &[u8], from: IpAddr, transport: Transport) -> Reply {
    let Ok(mut message) = Message::from_octets(request.to_vec()) else { return Reply::Drop };
    if message.header().qr() {
        return Reply::Drop;
    }
    let signed = match ServerSequence::request(&zones.keys, &mut message, Time48::now()) {
        Ok(signed) => signed,
        Err(error) => {
            let built = builder().and_then(|builder| match has_signature(&message) {
                // The library removes the signature only if it is valid, so an invalid one is still there to answer.
                true => error.build_message(&message, builder).ok(),
                false => Some(builder.start_error(&message, Rcode::FORMERR).additional()),
            });
            return built.map_or(Reply::Drop, |built| Reply::Message(built.finish().into_target()));
        }
    };
    let request = Request { message, signer: signed, transport };
    if request.message.opt().is_some_and(|opt| opt.version() > 0) {
        let built = request.start_reply(Rcode::NOERROR);
        return request.finish(built, OptRcode::BADVERS);
    }
    match request.authorize(zones, from) {
        Ok((zone, Rtype::SOA)) => request.soa_reply(&zone),
        Ok((zone, Rtype::IXFR)) if transport == Transport::Udp => request.soa_reply(&zone),
        // IXFR is answered with a full transfer (RFC 1995, 4): zones are small, and no history is kept.
        Ok((zone, Rtype::AXFR | Rtype::IXFR)) if transport == Transport::Tcp => {
            let edns = request.message.opt().is_some();
            Reply::Transfer(Box::new(Transfer {
                zone,
                next_record: 0,
                has_edns: edns,
                question: request.message,
                signer: request.signer,
            }))
        }
        Ok(_) => request.error_reply(Rcode::REFUSED),
        Err(rcode) => request.error_reply(rcode),
    }
}

/// Whether a message ends in a readable signature (RFC 8945, 5.2). The library panics when it answers any other.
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

fn builder() -> Option<MessageBuilder<Target>> {
    MessageBuilder::from_target(HashCompressor::new(Vec::new())).ok()
}

/// A request whose signature, if any, is valid.
struct Request {
    message: Message<Vec<u8>>,
    signer: Option<ServerSequence<Key>>,
    transport: Transport,
}

impl Request {
    /// The requested zone, if the sender may have it, and the query type.
    fn authorize(&self, zones: &ZoneSet, from: IpAddr) -> Result<(Arc<ServedZone>, Rtype), Rcode> {
        if self.message.header().opcode() != Opcode::QUERY {
            return Err(Rcode::REFUSED);
        }
        let question = self.message.sole_question().map_err(|_| Rcode::FORMERR)?;
        let name = question.qname().to_string().to_ascii_lowercase();
        let key = self.signer.as_ref().map(|signed| signed.key().name());
        let zone = zones.zone(name.trim_end_matches('.')).filter(|zone| zone.allows(from, key));
        match (zone, question.qclass()) {
            (Some(zone), Class::IN) => Ok((zone.clone(), question.qtype())),
            (Some(_) | None, _) => Err(Rcode::REFUSED),
        }
    }

    fn soa_reply(self, zone: &ServedZone) -> Reply {
        let built = self.start_reply(Rcode::NOERROR).and_then(|mut answer| {
            answer.header_mut().set_aa(true);
            answer.push(&zone.soa).ok()?;
            Some(answer)
        });
        self.finish(built, OptRcode::NOERROR)
    }

    fn error_reply(self, rcode: Rcode) -> Reply {
        let built = self.start_reply(rcode);
        self.finish(built, rcode.into())
    }

    fn start_reply(&self, rcode: Rcode) -> Option<AnswerBuilder<Target>> {
        Some(builder()?.start_error(&self.message, rcode))
    }

    /// Signs the reply, and truncates it if it does not fit into a datagram. A request with an OPT record gets one back
    /// (RFC 6891, 6.1.1); only that can hold the upper bits of `rcode`.
    fn finish(self, answer: Option<AnswerBuilder<Target>>, rcode: OptRcode) -> Reply {
        let Some(answer) = answer else { return Reply::Drop };
        let offered = self.message.opt().map(|opt| opt.udp_payload_size());
        let edns = offered.map(|_| rcode);
        let complete = sign_and_encode(answer.additional(), edns, self.signer.clone());
        let limit = match (self.transport, offered) {
            (Transport::Tcp, _) => usize::from(u16::MAX),
            (Transport::Udp, Some(size)) => usize::from(size.min(MAX_EDNS_UDP_BYTES)).max(MAX_PLAIN_UDP_BYTES),
            (Transport::Udp, None) => MAX_PLAIN_UDP_BYTES,
        };
        match complete {
            Ok(bytes) if bytes.len() <= limit => Reply::Message(bytes),
            Ok(_) => {
                let Some(mut truncated) = self.start_reply(Rcode::NOERROR) else { return Reply::Drop };
                truncated.header_mut().set_tc(true);
                sign_and_encode(truncated.additional(), edns, self.signer).map_or(Reply::Drop, Reply::Message)
            }
            Err(_) => Reply::Drop,
        }
    }
}

/// Adds the OPT record, with this result, and then the signature, which must be the last record.
fn sign_and_encode(
    mut message: AdditionalBuilder<Target>,
    edns: Option<OptRcode>,
    signed: Option<ServerSequence<Key>>,
) -> Result<Vec<u8>, PushError> {
    if let Some(rcode) = edns {
        add_opt(&mut message, rcode)?;
    }
    if let Some(mut signed) = signed {
        signed.answer(&mut message, Time48::now())?;
    }
    Ok(message.finish().into_target())
}

fn add_opt(message: &mut AdditionalBuilder<Target>, rcode: OptRcode) -> Result<(), PushError> {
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
        let before = self.next_record;
        let last = self.zone.records.len() + 1;
        while self.next_record <= last {
            let is_soa = self.next_record == 0 || self.next_record == last;
            let record = if is_soa { &self.zone.soa } else { &self.zone.records[self.next_record - 1] };
            match answer.push(record) {
                Ok(()) => self.next_record += 1,
                Err(_) if self.next_record > before => break,
                Err(error) => return Err(error),
            }
        }
        answer.clear_push_limit();
        let mut message = answer.additional();
        if self.has_edns && before == 0 {
            add_opt(&mut message, OptRcode::NOERROR)?;
        }
        if let Some(signed) = &mut self.signer {
            signed.answer(&mut message, Time48::now())?;
        }
        Ok(message.finish().into_target())
    }
}
