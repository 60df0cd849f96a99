//! Reads a table's chains, rules and verdict maps over netlink (linux/netfilter/nf_tables.h).

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    io,
};

use rtnetlink::packet_core::DefaultNla;

use super::{
    NFT_MSG_GETCHAIN, NFT_MSG_GETTABLE, NFTA_CHAIN_NAME, NFTA_CHAIN_TABLE, NFTA_TABLE_NAME, batch::text, kind,
};
use crate::netfilter::{Netfilter, attribute, nested, parse_attributes};

/// Maximum attempts when the ruleset keeps changing while it is being read.
const ATTEMPTS: u32 = 10;

const NFT_MSG_GETRULE: u16 = 7;
const NFT_MSG_GETSETELEM: u16 = 13;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_HANDLE: u16 = 3;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
/// The nested attributes of an element that contain its key, and the chain of its verdict.
const ELEMENT_KEY: [u16; 2] = [1, 1];
const ELEMENT_CHAIN: [u16; 3] = [2, 2, 2];

/// Reads one table. A missing table or map is read as empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) netfilter: &'a Netfilter,
    pub(crate) family: u8,
    pub(crate) table: &'a str,
}

impl Reader<'_> {
    /// The table's encoded attributes, which include its handle and its flags.
    pub(crate) fn attributes(self) -> io::Result<Vec<u8>> {
        match self.netfilter.ask(kind(NFT_MSG_GETTABLE), 0, self.family, &[text(NFTA_TABLE_NAME, self.table)]) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            result => result,
        }
    }

    pub(crate) fn chains(self) -> io::Result<BTreeSet<String>> {
        self.dump(NFT_MSG_GETCHAIN, None, |chains: &mut BTreeSet<_>, chain| {
            // The kernel lists the chains of all tables.
            if name(chain, &[NFTA_CHAIN_TABLE]) == self.table {
                chains.insert(name(chain, &[NFTA_CHAIN_NAME]));
            }
        })
    }

    /// A digest of each chain that has rules, or only of this one. It includes the rules' handles, so that a recreated
    /// rule differs even if its text is the same.
    pub(crate) fn digests(self, only: Option<&str>) -> io::Result<BTreeMap<String, u64>> {
        let filter = only.map(|chain| text(NFTA_RULE_CHAIN, chain));
        self.dump(NFT_MSG_GETRULE, filter, |digests: &mut BTreeMap<_, u64>, rule| {
            let digest = digests.entry(name(rule, &[NFTA_RULE_CHAIN])).or_default();
            let mut hasher = DefaultHasher::new();
            (*digest, attribute(rule, NFTA_RULE_HANDLE), attribute(rule, NFTA_RULE_EXPRESSIONS)).hash(&mut hasher);
            *digest = hasher.finish();
        })
    }

    /// The keys of a verdict map, each with the chain that it leads to. The name is empty for other verdicts.
    pub(crate) fn verdicts(self, map: &str) -> io::Result<BTreeMap<Vec<u8>, String>> {
        let add = |verdicts: &mut BTreeMap<_, _>, message: &[u8]| {
            let elements = attribute(message, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
            for element in parse_attributes(elements) {
                let key = nested(element.value(), &ELEMENT_KEY);
                verdicts.extend(key.map(|key| (key.to_vec(), name(element.value(), &ELEMENT_CHAIN))));
            }
        };
        // The kernel resizes a hash table in the background, and a dump at that time can skip elements.
        let mut previous = None;
        for _ in 0..ATTEMPTS {
            let verdicts = self.dump(NFT_MSG_GETSETELEM, Some(text(NFTA_SET_ELEM_LIST_SET, map)), add)?;
            if previous.as_ref() == Some(&verdicts) {
                return Ok(verdicts);
            }
            previous = Some(verdicts);
        }
        Err(io::ErrorKind::Interrupted.into())
    }

    fn dump<T: Default>(self, message: u16, filter: Option<DefaultNla>, add: impl Fn(&mut T, &[u8])) -> io::Result<T> {
        // All these messages use the same attribute for the table.
        let attributes: Vec<_> = [text(NFTA_TABLE_NAME, self.table)].into_iter().chain(filter).collect();
        for _ in 0..ATTEMPTS {
            let mut all = T::default();
            match self.netfilter.dump(kind(message), self.family, &attributes, |entry| add(&mut all, entry)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(T::default()),
                result => return result.map(|()| all),
            }
        }
        Err(io::ErrorKind::Interrupted.into())
    }
}

fn name(attributes: &[u8], path: &[u16]) -> String {
    String::from_utf8_lossy(nested(attributes, path).unwrap_or_default()).trim_end_matches('\0').to_owned()
}
