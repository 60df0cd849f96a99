//! What an agent supports only on some hosts.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The agent has loaded the default AppArmor profile.
    DefaultAppArmor,
    /// IPv6, which hosts also use to probe each other's reachability.
    Ipv6,
}

impl Feature {
    /// The name in [`crate::node::NodeDescription::features`].
    pub fn name(self) -> &'static str {
        match self {
            Self::DefaultAppArmor => "default_apparmor",
            Self::Ipv6 => "ipv6",
        }
    }
}
