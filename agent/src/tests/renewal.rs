//! The renewal of an expired certificate, with a mock controller.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use roster_proto::wire::{
    self,
    enroll_server::{Enroll, EnrollServer},
};
use roster_tls::{Authority, Role, verify_proof};
use tokio::{net::TcpListener, sync::watch};
use tonic::{Request, Response, Status, transport::Server};

use super::cluster::{HOUR, Tls, authority, identity, sign};
use crate::membership::{Membership, directory};

/// Fails the first request, and then accepts only the same signing request.
struct LosesFirstResponse {
    authority: Arc<Authority>,
    first: OnceLock<Vec<u8>>,
}

#[tonic::async_trait]
impl Enroll for LosesFirstResponse {
    async fn enroll(&self, request: Request<wire::EnrollRequest>) -> Result<Response<wire::Credentials>, Status> {
        let wire::EnrollRequest { proof, signing_request, .. } = request.into_inner();
        let proven =
            verify_proof(&proof.unwrap(), &signing_request, std::iter::once(self.authority.certificate())).unwrap();
        if self.first.set(signing_request.to_vec()).is_ok() {
            return Err(Status::unavailable("the response is lost"));
        }
        assert_eq!(self.first.get(), Some(&signing_request.to_vec()));
        Ok(Response::new(wire::Credentials {
            cluster: proven.subject.cluster,
            certificates: vec![sign(&self.authority, &signing_request, Role::Agent, "vm1", SystemTime::now()).into()],
            authorities: vec![self.authority.certificate().to_vec().into()],
            ..Default::default()
        }))
    }

    async fn renew(&self, _: Request<wire::RenewRequest>) -> Result<Response<wire::Credentials>, Status> {
        Err(Status::unauthenticated("no certificate"))
    }
}

#[tokio::test]
async fn an_expired_certificate_is_renewed_despite_wrong_addresses_and_a_lost_response() {
    let (data, authority) = (tempfile::tempdir().unwrap(), authority());
    directory(data.path()).save(&identity(&authority, Role::Agent, "vm1", HOUR * 2)).unwrap();
    let membership = Membership::new(data.path(), "vm1".parse().unwrap());
    membership.look().unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let config = roster_tls::server_config(&identity(&authority, Role::Controller, "c1", Duration::ZERO)).unwrap();
    let incoming = futures::stream::unfold((listener, config), |(listener, config)| async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok(accepted) = roster_tls::accept(config.clone(), stream).await else { continue };
            return Some((Ok::<_, std::io::Error>(Tls(accepted.stream)), (listener, config)));
        }
    });
    let service = EnrollServer::new(LosesFirstResponse { authority, first: OnceLock::new() });
    let server = Server::builder().add_service(service).serve_with_incoming(Box::pin(incoming));
    let addresses = watch::Sender::new(vec!["no port".to_owned(), address.clone()]);
    tokio::select! {
        () = membership.renew_if_invalid(addresses.subscribe()) => {}
        ended = server => panic!("the server ended: {ended:?}"),
    }
    let saved = directory(data.path()).load().unwrap().unwrap();
    assert_eq!(saved.certificate().unwrap().check_validity(SystemTime::now().into()), Ok(()));
    assert_eq!(saved.controllers, [address]);
}
