//! Serializes a host IP address as its 4 or 16 bytes, which is compatible with data from before IPv6 support.

use std::net::IpAddr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

pub(crate) fn serialize<S: Serializer>(address: &Option<IpAddr>, serializer: S) -> Result<S::Ok, S::Error> {
    match address {
        Some(IpAddr::V6(six)) if !serializer.is_human_readable() => serializer.serialize_some(&six.octets()),
        // An IPv4 address is written without a version tag.
        Some(IpAddr::V4(four)) => Some(four).serialize(serializer),
        all => all.serialize(serializer),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<IpAddr>, D::Error> {
    if deserializer.is_human_readable() {
        return Option::deserialize(deserializer);
    }
    let Some(bytes) = Option::<Vec<u8>>::deserialize(deserializer)? else { return Ok(None) };
    let four = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    let address = four.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from));
    address.map(Some).map_err(|_| D::Error::invalid_length(bytes.len(), &"the 4 or 16 bytes of an address"))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Before {
        host_ip: Option<Ipv4Addr>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Now {
        #[serde(default, with = "super")]
        host_ip: Option<IpAddr>,
    }

    #[test]
    fn what_was_stored_before_is_read_and_written_as_it_was() {
        for address in [None, Some(Ipv4Addr::new(192, 0, 2, 1))] {
            let (before, now) = (Before { host_ip: address }, Now { host_ip: address.map(IpAddr::V4) });
            let stored = rmp_serde::to_vec_named(&before).unwrap();
            assert_eq!(rmp_serde::to_vec_named(&now).unwrap(), stored);
            assert_eq!(rmp_serde::from_slice::<Now>(&stored).unwrap(), now);
            let text = serde_json::to_string(&before).unwrap();
            assert_eq!((serde_json::to_string(&now).unwrap(), serde_json::from_str(&text).unwrap()), (text, now));
        }
        let six = Now { host_ip: Some("2001:db8::1".parse().unwrap()) };
        assert_eq!(rmp_serde::from_slice::<Now>(&rmp_serde::to_vec_named(&six).unwrap()).unwrap(), six);
        assert_eq!(serde_json::from_str::<Now>(&serde_json::to_string(&six).unwrap()).unwrap(), six);
    }
}
