//! Handshakes with valid and invalid identities.

use std::sync::Arc;

use rustls::{ClientConfig, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::*;
use crate::{
    AcceptError, Accepted, ConnectError, SERVER_NAME, accept, anonymous_client_config, client_config, connect,
    node_client_config, node_server_config, server_config,
};

struct Both {
    server: Result<Accepted<TcpStream>, AcceptError>,
    /// With TLS 1.3 a client learns that it was rejected only on its first read.
    client: std::io::Result<()>,
}

async fn run_handshake(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Both {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("bound");
    let client = async {
        let tcp = TcpStream::connect(address).await.expect("loopback");
        let name = SERVER_NAME.try_into().expect("a name");
        let mut stream = TlsConnector::from(client).connect(name, tcp).await?;
        stream.read_exact(&mut [0]).await.map(|_| ())
    };
    let server = async {
        let (tcp, _) = listener.accept().await.expect("accept");
        let mut accepted = accept(server, tcp).await?;
        let _ = accepted.stream.write_all(b"!").await;
        let _ = accepted.stream.flush().await;
        Ok(accepted)
    };
    let (server, client) = tokio::join!(server, client);
    Both { server, client }
}

fn serve(identity: &Identity) -> Arc<ServerConfig> {
    server_config(identity).expect("a server")
}

fn ask(identity: &Identity) -> Arc<ClientConfig> {
    client_config(identity).expect("a client")
}

#[tokio::test]
async fn members_know_each_other() {
    let authority = authority();
    let controller = identity(&authority, Role::Controller, "c1");
    for role in Role::ALL {
        let member = identity(&authority, role, "x1");
        let both = run_handshake(serve(&controller), ask(&member)).await;
        both.client.expect("the client is content");
        let shown = both.server.expect("the server is content").certificate.expect("one was shown");
        assert_eq!(shown, member.certificate().expect("readable"));
    }
}

#[tokio::test]
async fn an_anonymous_client_with_the_ca_digest_is_accepted() {
    let authority = authority();
    let controller = identity(&authority, Role::Controller, "c1");
    let stranger = anonymous_client_config(CLUSTER, authority.digest()).expect("a client");
    let both = run_handshake(serve(&controller), stranger).await;
    both.client.expect("the client is content");
    assert_eq!(both.server.expect("the server is content").certificate, None);
}

#[tokio::test]
async fn an_anonymous_client_trusts_only_the_tokens_ca() {
    let (ours, theirs) = (authority(), authority());
    let controller = identity(&ours, Role::Controller, "c1");
    let agent = identity(&ours, Role::Agent, "vm1");
    for (server, cluster, digest) in [
        (&controller, CLUSTER, theirs.digest()),
        (&controller, "other", ours.digest()),
        (&agent, CLUSTER, ours.digest()),
    ] {
        let stranger = anonymous_client_config(cluster, digest).expect("a client");
        assert!(run_handshake(serve(server), stranger).await.client.is_err());
    }

    // Presents the right CA, but a forged certificate.
    let mut forger = identity(&theirs, Role::Controller, "c1");
    forger.certificates.push(ours.certificate().to_vec());
    let stranger = anonymous_client_config(CLUSTER, ours.digest()).expect("a client");
    assert!(run_handshake(serve(&forger), stranger).await.client.is_err());
}

#[tokio::test]
async fn a_client_talks_to_controllers_of_its_cluster_only() {
    let (ours, theirs) = (authority(), authority());
    let client = identity(&ours, Role::Admin, "ann");
    let other_authority = identity(&theirs, Role::Controller, "c1");
    let not_a_controller = identity(&ours, Role::Admin, "eve");
    let expired = identity_from(&ours, Role::Controller, "c1", HOUR * 2);
    for server in [&other_authority, &not_a_controller, &expired] {
        assert!(run_handshake(serve(server), ask(&client)).await.client.is_err(), "{server:?}");
    }
}

#[tokio::test]
async fn a_bad_certificate_of_a_client_is_refused_and_named() {
    let (ours, theirs) = (authority(), authority());
    let controller = identity(&ours, Role::Controller, "c1");
    // Each client trusts our controller, so that it is the server that rejects.
    let trusting = |mut identity: Identity| {
        identity.authorities = vec![ours.certificate().to_vec()];
        identity
    };
    let forged = trusting(identity(&theirs, Role::Admin, "eve"));
    let expired = identity_from(&ours, Role::Admin, "old", HOUR * 2);
    for (client, named, why) in
        [(&forged, "admin/eve", "UnknownIssuer"), (&expired, "admin/old", "certificate expired")]
    {
        let both = run_handshake(serve(&controller), ask(client)).await;
        assert!(both.client.is_err());
        let error = both.server.expect_err("refused");
        assert!(error.shown.as_ref().is_some_and(|shown| shown.starts_with(named)), "{error:?}");
        assert!(error.source.to_string().contains(why), "{error:?}");
    }
}

#[tokio::test]
async fn both_authorities_count_while_one_replaces_the_other() {
    let (old, new) = (authority(), authority());
    let both_known = |mut identity: Identity| {
        identity.authorities = vec![new.certificate().to_vec(), old.certificate().to_vec()];
        identity
    };
    let controller = both_known(identity(&new, Role::Controller, "c1"));
    let late = both_known(identity(&old, Role::Agent, "vm1"));
    let both = run_handshake(serve(&controller), ask(&late)).await;
    assert!(both.client.is_ok() && both.server.is_ok());
    assert_eq!(controller.signer(), Some(new.digest()));
    let dropped = identity(&new, Role::Controller, "c1");
    let both = run_handshake(serve(&dropped), ask(&late)).await;
    assert!(both.server.is_err(), "the old authority is gone");
}

#[tokio::test]
async fn peers_that_know_only_the_old_ca_trust_the_new_one() {
    let (old, new) = (authority(), authority());
    let cross = old.cross_sign(&new, std::time::SystemTime::now()).expect("signed");
    let crossed = |mut identity: Identity| {
        identity.certificates.push(cross.clone());
        identity
    };
    let mut controller = crossed(identity(&new, Role::Controller, "c1"));
    controller.authorities.push(old.certificate().to_vec());

    // A member that does not know about the rotation, and anonymous clients with tokens from before and after it.
    let late = identity(&old, Role::Agent, "vm1");
    let both = run_handshake(serve(&controller), ask(&late)).await;
    assert!(both.client.is_ok() && both.server.is_ok());
    for pinned in [&old, &new] {
        let stranger = anonymous_client_config(CLUSTER, pinned.digest()).expect("a client");
        run_handshake(serve(&controller), stranger).await.client.expect("the token's authority vouches");
    }
    // A controller that does not know about the rotation, called by a member that has renewed.
    let late = identity(&old, Role::Controller, "c2");
    let mut renewed = crossed(identity(&new, Role::Agent, "vm1"));
    renewed.authorities.push(old.certificate().to_vec());
    assert!(renewed.signer() == Some(new.digest()) && !renewed.is_due(std::time::SystemTime::now().into()).unwrap());
    let both = run_handshake(serve(&late), ask(&renewed)).await;
    assert!(both.client.is_ok() && both.server.is_ok());
    renewed.authorities.swap(0, 1);
    assert!(renewed.is_due(std::time::SystemTime::now().into()).expect("readable"), "another one signs");
}

/// Accepts TLS connections until it is aborted, and keeps them open.
async fn controller(identity: &Identity) -> (String, tokio::task::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("bound").to_string();
    let config = serve(identity);
    let serving = tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((tcp, _)) = listener.accept().await {
            if let Ok(accepted) = accept(config.clone(), tcp).await {
                open.push(accepted.stream);
            }
        }
    });
    (address, serving)
}

#[tokio::test]
async fn a_silent_address_does_not_hold_up_the_others() {
    let authority = authority();
    let good = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    // Accepts connections but never responds, like a stopped process.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();
    let closed = address(&TcpListener::bind("127.0.0.1:0").await.expect("bind"));
    let addresses = [address(&silent), closed, address(&good)];
    let server = serve(&identity(&authority, Role::Controller, "c1"));
    let serving = tokio::spawn(async move {
        let (first, _) = silent.accept().await.expect("the first attempt");
        let (last, _) = good.accept().await.expect("the last attempt");
        // The socket is non-blocking, so reading reaches EOF only if the client has given up the first attempt.
        let read = std::io::copy(&mut first.into_std().expect("a socket"), &mut std::io::sink());
        (read.map_err(|error| error.kind()), accept(server, last).await.map(|accepted| accepted.stream).ok())
    });
    let config = ask(&identity(&authority, Role::Agent, "vm1"));
    connect(&addresses, config).await.expect("one of them answers");
    let (read, _stream) = serving.await.expect("no panic");
    assert_eq!(read, Err(std::io::ErrorKind::WouldBlock), "the first attempt ended before the last began");
}

#[tokio::test]
async fn a_join_connects_again_after_a_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let addresses = vec![listener.local_addr().expect("bound").to_string()];
    let token = crate::Token::mint(CLUSTER, Role::Agent, [7; 32], addresses);
    let request = roster_proto::wire::EnrollRequest { name: "vm1".to_owned(), ..Default::default() };
    let two_attempts = async { (listener.accept().await.expect("first"), listener.accept().await.expect("second")) };
    tokio::select! {
        ended = crate::enroll(&token, request) => panic!("it gave up: {:?}", ended.err()),
        _ = two_attempts => {}
    }
}

#[tokio::test]
async fn what_went_wrong_with_each_address_is_said() {
    let (ours, theirs) = (authority(), authority());
    let (impostor, serving) = controller(&identity(&theirs, Role::Controller, "c1")).await;
    let closed = TcpListener::bind("127.0.0.1:0").await.expect("bind").local_addr().expect("bound").to_string();
    let config = ask(&identity(&ours, Role::Agent, "vm1"));
    let addresses = [impostor.clone(), closed.clone(), "nowhere".to_owned()];
    let error = connect(&addresses, config.clone()).await.expect_err("none is good").to_string();
    for part in [
        format!("{impostor} cannot be trusted: its certificate was not issued by this cluster's CA"),
        format!("cannot connect to {closed}: Connection refused"),
        "\"nowhere\" is not a valid address: use HOST:PORT".to_owned(),
    ] {
        assert!(error.contains(&part), "{part:?} is missing: {error}");
    }
    assert!(matches!(connect(&[], config).await, Err(ConnectError::NoAddress)));

    let stranger = anonymous_client_config(CLUSTER, ours.digest()).expect("a client");
    let error = connect(&[impostor], stranger).await.expect_err("another authority").to_string();
    assert!(error.contains("make a new token"), "{error}");
    serving.abort();
}

#[tokio::test]
async fn a_node_talks_to_the_node_that_it_means() {
    let (ours, theirs) = (authority(), authority());
    let (one, other) = (identity(&ours, Role::Agent, "vm1"), identity(&ours, Role::Agent, "vm2"));
    let serve = |identity: &Identity| node_server_config(identity).expect("a server");
    let call = |identity: &Identity, node: &str| node_client_config(identity, node).expect("a client");
    let both = run_handshake(serve(&one), call(&other, "vm1")).await;
    both.client.expect("the client is content");
    let shown = both.server.expect("the server is content").certificate.expect("one was shown");
    assert_eq!(shown.subject, subject(Role::Agent, "vm2"));

    let forged = identity(&theirs, Role::Agent, "vm1");
    let person = identity(&ours, Role::Admin, "vm1");
    for server in [&other, &forged, &person] {
        assert!(run_handshake(serve(server), call(&other, "vm1")).await.client.is_err(), "{server:?}");
    }
    // Clients without a certificate, or with one of another cluster, are rejected.
    let mut stranger = identity(&theirs, Role::Agent, "vm3");
    stranger.authorities = vec![ours.certificate().to_vec()];
    assert!(run_handshake(serve(&one), call(&stranger, "vm1")).await.server.is_err());
    let nobody = anonymous_client_config(CLUSTER, ours.digest()).expect("a client");
    assert!(run_handshake(serve(&one), nobody).await.server.is_err());
}
