//! A host's IP address, which can change as it does with DHCP.

use std::{
    net::Ipv4Addr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use super::{Result, read_value, write_value};

/// Clones share the address, so that a test can change it while other threads use the lab.
#[derive(Clone, Debug)]
pub struct Address {
    current: Arc<AtomicU32>,
    /// Exists once the address was changed.
    file: PathBuf,
}

impl Address {
    pub(super) fn load(file: PathBuf, default: Ipv4Addr) -> Result<Self> {
        let address = read_value(&file)?.unwrap_or(default);
        Ok(Self { current: Arc::new(address.to_bits().into()), file })
    }

    pub(super) fn get(&self) -> Ipv4Addr {
        self.current.load(Ordering::Relaxed).into()
    }

    pub(super) fn set(&self, address: Ipv4Addr) -> Result<()> {
        write_value(&self.file, address)?;
        self.current.store(address.to_bits(), Ordering::Relaxed);
        Ok(())
    }
}
