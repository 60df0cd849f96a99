//! The times in certificates.

use roster_model::time::Timestamp;

use super::*;
use crate::{Certificate, ValidityError, accept, client_config, dial, server_config};

#[test]
fn backdating_is_a_day_unless_the_certificate_is_short_lived() {
    let (authority, key) = (authority(), KeyAndRequest::generate("vm1").unwrap());
    let now = SystemTime::UNIX_EPOCH + HOUR * 400_000;
    let later = Timestamp::from(now + HOUR);
    for (lifetime, backdating) in [(HOUR * 2160, HOUR * 24), (HOUR, HOUR / 4), (HOUR / 60, HOUR / 12)] {
        let der = authority.sign_with_logical_time(
            &key.request_der,
            &subject(Role::Agent, "vm1"),
            lifetime,
            now,
            Some(later),
        );
        let read = Certificate::read(&der.unwrap()).unwrap();
        assert_eq!((read.issued, read.logical_time), (Timestamp::from(now), later));
        assert_eq!(read.issued.since(read.valid_from), backdating);
        assert_eq!(read.check_validity(read.valid_from), Ok(()));
        assert_eq!(read.check_validity(read.expires), Err(ValidityError::Expired(read.expires)));
        assert_eq!(read.check_validity(Timestamp(0)), Err(ValidityError::NotYetValid(read.valid_from)));
    }
}

#[test]
fn a_certificate_of_an_earlier_release_was_backdated_by_five_minutes() {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, CLUSTER);
    params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, "agent");
    params.distinguished_name.push(rcgen::DnType::CommonName, "vm1");
    params.serial_number = Some(rcgen::SerialNumber::from_slice(&[0x41; 16]));
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let read = Certificate::read(certificate.der()).unwrap();
    assert_eq!([read.issued, read.logical_time], [read.valid_from.plus(HOUR / 12); 2]);
}

#[tokio::test]
async fn authorities_that_a_clock_ahead_created_are_usable() {
    let ahead = SystemTime::now() + HOUR * 2400;
    let (old, new) = (Authority::new(CLUSTER, ahead).unwrap(), Authority::new(CLUSTER, ahead).unwrap());
    let mut controller = identity(&new, Role::Controller, "c1");
    controller.certificates.push(old.cross_sign(&new, ahead).unwrap());
    controller.authorities.push(old.certificate().to_vec());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [listener.local_addr().unwrap().to_string()];
    let server = async { accept(server_config(&controller).unwrap(), listener.accept().await.unwrap().0).await };
    let client = dial(&addresses, client_config(&identity(&old, Role::Agent, "vm1")).unwrap());
    let (server, client) = tokio::join!(server, client);
    client.unwrap();
    assert!(server.unwrap().certificate.is_some());
}
