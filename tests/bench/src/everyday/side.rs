//! The systems whose times are compared.

/// An interface of Roster, or a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Rctl,
    /// Docker's client or Compose, connected to `rctl docker-api`.
    Api,
    Page,
    Docker,
    Rsync,
    Tar,
}

impl Side {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Rctl => "rctl",
            Self::Api => "api",
            Self::Page => "page",
            Self::Docker => "docker",
            Self::Rsync => "rsync",
            Self::Tar => "tar",
        }
    }

    pub(super) fn is_peer(self) -> bool {
        matches!(self, Self::Docker | Self::Rsync | Self::Tar)
    }
}
