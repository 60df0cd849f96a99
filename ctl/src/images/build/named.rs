//! Named build contexts for FROM and `--from`: directories, git repositories and images.

use std::collections::BTreeMap;

use roster_compose::build_spec::Named;
use roster_ctl_common::error::Error;
use roster_proto::wire::{self, build_context::From};
use roster_util::task::blocking;

use super::{
    context::{Context, Listing},
    git::{self, Checkout},
};

/// Named contexts that are ready to be sent.
#[derive(Default)]
pub(super) struct Opened {
    pub(super) announced: BTreeMap<String, wire::BuildContext>,
    pub(super) folders: BTreeMap<String, Listing>,
    _checkouts: Vec<Checkout>,
}

pub(super) async fn open(contexts: &BTreeMap<String, Named>) -> Result<Opened, Error> {
    let mut opened = Opened::default();
    for (name, context) in contexts {
        let files = match context {
            Named::Image(image) => {
                let from = Some(From::Image(image.clone()));
                opened.announced.insert(name.clone(), wire::BuildContext { from });
                continue;
            }
            Named::Service(service) => return Err(Error::Refused(format!("service {service} is not built yet"))),
            Named::Directory(directory) => Context::open(directory, None)?,
            Named::Git(address) => {
                let address = address.clone();
                let fetched = blocking(move || {
                    let address = git::address(&address)?;
                    git::fetch(&address, &git::commit(&address)?, false)
                });
                let checkout = fetched.await?;
                let files = Context::whole(&checkout.directory);
                opened._checkouts.push(checkout);
                files
            }
        };
        let files = blocking(move || files.list()).await?;
        opened.announced.insert(name.clone(), wire::BuildContext { from: Some(From::Files(files.digest())) });
        opened.folders.insert(name.clone(), files);
    }
    Ok(opened)
}
