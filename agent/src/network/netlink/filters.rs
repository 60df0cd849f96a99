//! BPF programs that see the IPv4 packets of many interfaces: tc-bpf(8), in shared blocks.

use std::os::fd::{AsRawFd, BorrowedFd};

use futures::StreamExt;
use netlink_packet_route::{
    RouteNetlinkMessage,
    tc::{TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcHeader, TcMessage, TcOption},
};
use nix::libc::ETH_P_IP;
use rtnetlink::{
    Error,
    packet_core::{
        DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
    },
};

use super::{Netlink, absent_as_none, present};

// linux/rtnetlink.h.
const TCA_INGRESS_BLOCK: u16 = 13;
const TCA_EGRESS_BLOCK: u16 = 14;

/// With the number of its block.
#[derive(Clone, Copy, Debug)]
pub(in crate::network) enum Direction {
    Ingress = 1,
    Egress = 2,
}

impl Netlink {
    /// Lets the namespace's filters see the packets of this interface, unless it has just gone.
    pub(in crate::network) async fn share_filters(&self, interface: u32) -> Result<(), Error> {
        let block = |kind, direction: Direction| {
            TcAttribute::Other(DefaultNla::new(kind, (direction as u32).to_ne_bytes().to_vec()))
        };
        let mut message = TcMessage::with_index(interface.cast_signed());
        message.header.parent = TcHandle::CLSACT;
        message.header.handle = TcHandle { minor: 0, ..TcHandle::CLSACT };
        message.attributes = vec![
            TcAttribute::Kind("clsact".to_owned()),
            block(TCA_INGRESS_BLOCK, Direction::Ingress),
            block(TCA_EGRESS_BLOCK, Direction::Egress),
        ];
        let made = self.create(RouteNetlinkMessage::NewQueueDiscipline(message), NLM_F_EXCL).await;
        absent_as_none(present(made)).map(drop)
    }

    /// In the place of the one before. It stays for as long as some interface shares it.
    pub(in crate::network) async fn set_filter(
        &self,
        direction: Direction,
        program: BorrowedFd<'_>,
    ) -> Result<(), Error> {
        let mut message = TcMessage::with_index(TcHeader::TCM_IFINDEX_MAGIC_BLOCK.cast_signed());
        message.header.parent = (direction as u32).into();
        message.header.handle = 1.into();
        // Its rank among filters, and its protocol.
        message.header.info = TcHandle { major: 1, minor: (ETH_P_IP as u16).to_be() }.into();
        let options = [
            TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
            TcFilterBpfOption::ProgName("roster".to_owned()),
            TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
        ];
        message.attributes =
            vec![TcAttribute::Kind("bpf".to_owned()), TcAttribute::Options(options.map(TcOption::Bpf).into())];
        self.create(RouteNetlinkMessage::NewTrafficFilter(message), NLM_F_REPLACE).await
    }

    async fn create(&self, message: RouteNetlinkMessage, flags: u16) -> Result<(), Error> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | flags;
        let mut answers = self.0.clone().request(request)?;
        while let Some(answer) = answers.next().await {
            if let NetlinkPayload::Error(error) = answer.payload {
                return Err(Error::NetlinkError(error));
            }
        }
        Ok(())
    }
}
