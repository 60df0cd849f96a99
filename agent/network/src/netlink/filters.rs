//! tc-bpf(8) filters: BPF programs that process the IPv4 packets of one interface or, through shared blocks, of many.

use std::os::fd::{AsRawFd, BorrowedFd};

use futures::StreamExt;
use netlink_packet_route::{
    RouteNetlinkMessage,
    tc::{TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcHeader, TcMessage, TcOption},
};
use nix::libc::{EINVAL, ETH_P_IP};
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

/// The discriminant is the number of the shared block.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Ingress = 1,
    Egress = 2,
}

impl Netlink {
    /// Attaches the interface to the namespace's shared filter blocks. Succeeds if the interface has just been deleted.
    pub(crate) async fn share_filters(&self, interface: u32) -> Result<(), Error> {
        let block = |kind, direction: Direction| {
            TcAttribute::Other(DefaultNla::new(kind, (direction as u32).to_ne_bytes().to_vec()))
        };
        let blocks = [block(TCA_INGRESS_BLOCK, Direction::Ingress), block(TCA_EGRESS_BLOCK, Direction::Egress)];
        absent_as_none(self.allow_filters(interface, &blocks).await).map(drop)
    }

    /// Replaces the filter of a shared block. The filter persists as long as any interface uses the block.
    pub(crate) async fn set_shared_filter(&self, direction: Direction, program: BorrowedFd<'_>) -> Result<(), Error> {
        self.set_filter(TcHeader::TCM_IFINDEX_MAGIC_BLOCK, (direction as u32).into(), program).await
    }

    /// Deletes the filter of a shared block, if there is one.
    pub(crate) async fn delete_shared_filter(&self, direction: Direction) -> Result<(), Error> {
        let mut message = TcMessage::with_index(TcHeader::TCM_IFINDEX_MAGIC_BLOCK);
        message.header.parent = (direction as u32).into();
        match self.send(RouteNetlinkMessage::DelFilter(message), 0).await {
            // No interface uses the block.
            Err(Error::NetlinkError(error)) if error.code == -EINVAL => Ok(()),
            deleted => deleted,
        }
    }

    /// Replaces an interface's ingress filter. The filter persists as long as the interface.
    pub(crate) async fn set_ingress_filter(&self, interface: u32, program: BorrowedFd<'_>) -> Result<(), Error> {
        self.allow_filters(interface, &[]).await?;
        self.set_filter(interface.cast_signed(), TcHandle::new(TcHandle::CLSACT.major, TcHandle::MIN_INGRESS), program)
            .await
    }

    /// Whether the interface has a clsact or ingress qdisc, to which ingress filters attach.
    pub(crate) async fn allows_filters(&self, interface: u32) -> Result<bool, Error> {
        let queues = self.dump(|handle| handle.qdisc().dump().execute()).await?;
        let wanted = (interface.cast_signed(), TcHandle::CLSACT);
        Ok(queues.iter().any(|queue| (queue.header.index, queue.header.parent) == wanted))
    }

    async fn allow_filters(&self, interface: u32, blocks: &[TcAttribute]) -> Result<(), Error> {
        let mut message = TcMessage::with_index(interface.cast_signed());
        message.header.parent = TcHandle::CLSACT;
        message.header.handle = TcHandle::new(TcHandle::CLSACT.major, 0);
        message.attributes = [&[TcAttribute::Kind("clsact".to_owned())], blocks].concat();
        present(self.create(RouteNetlinkMessage::NewQdisc(message), NLM_F_EXCL).await)
    }

    async fn set_filter(&self, interface: i32, parent: TcHandle, program: BorrowedFd<'_>) -> Result<(), Error> {
        let mut message = TcMessage::with_index(interface);
        message.header.parent = parent;
        message.header.handle = 1.into();
        // The filter's priority and protocol.
        message.header.info = TcHandle::new(1, (ETH_P_IP as u16).to_be()).into();
        let options = [
            TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
            TcFilterBpfOption::ProgName("roster".to_owned()),
            TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
        ];
        message.attributes =
            vec![TcAttribute::Kind("bpf".to_owned()), TcAttribute::Options(options.map(TcOption::Bpf).into())];
        self.create(RouteNetlinkMessage::NewFilter(message), NLM_F_REPLACE).await
    }

    async fn create(&self, message: RouteNetlinkMessage, flags: u16) -> Result<(), Error> {
        self.send(message, NLM_F_CREATE | flags).await
    }

    async fn send(&self, message: RouteNetlinkMessage, flags: u16) -> Result<(), Error> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        let mut answers = self.0.request(request)?;
        while let Some(answer) = answers.next().await {
            if let NetlinkPayload::Error(error) = answer?.payload
                && !error.is_ack()
            {
                return Err(Error::NetlinkError(error));
            }
        }
        Ok(())
    }
}
