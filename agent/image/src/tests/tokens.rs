//! Tests against Debian's docker-registry with token authentication, behind a proxy that issues tokens and injects
//! faults.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, Method, Request, header},
    response::Response,
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::json;
use tokio::net::TcpListener;

use super::{
    Fixture,
    build::{ImageSource, Tar, docker_archive},
    registry::{Registry, ann, push},
};
use crate::{ErrorKind, ImageError, RegistryConfig, limits::Limits};

/// A fault that is injected once, into a request with matching method and path.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Status(u16),
    /// A 307 to the same URL.
    Redirect,
    /// A previously accepted token is rejected.
    Unauthorized,
    /// A 429 with `Retry-After: 1`.
    Busy,
    /// The connection closes before the response.
    HangUp,
    /// The connection closes in the middle of the response.
    Cut,
    /// The body is corrupted in transit.
    Lie,
    /// The connection closes after half of an upload. Debian's registry forgets such an upload; others report its
    /// offset (`tells`).
    Half {
        tells: bool,
    },
}

struct Front {
    address: String,
    registry: Registry,
    key: EcdsaKeyPair,
    certificate: Vec<u8>,
    client: reqwest::Client,
    faults: Mutex<VecDeque<(Method, &'static str, Fault)>>,
    /// The URL at which the registry reports the half-finished upload.
    half: Mutex<Option<String>>,
    /// Bytes of blobs that have reached the registry.
    uploaded: Mutex<usize>,
    /// Larger request bodies are refused with 413.
    body_limit: Mutex<Option<usize>>,
    /// The chunk size that new uploads are told to reach.
    min_chunk: Mutex<usize>,
    /// The scopes of all requested tokens.
    scopes: Mutex<Vec<String>>,
}

impl Front {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::new(Vec::new()).unwrap().self_signed(&pair).unwrap();
        let trusted = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(trusted.path(), certificate.pem()).unwrap();
        let registry = Registry::start_with(&format!(
            "auth: {{token: {{realm: 'http://{address}/token', service: here, issuer: tester, rootcertbundle: {}}}}}\n",
            trusted.path().display()
        ));
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pair.serialize_der()).unwrap();
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let certificate = certificate.der().to_vec();
        let front = Arc::new(Self {
            address,
            registry,
            key,
            certificate,
            client,
            faults: Mutex::default(),
            half: Mutex::default(),
            uploaded: Mutex::default(),
            body_limit: Mutex::default(),
            min_chunk: Mutex::default(),
            scopes: Mutex::default(),
        });
        let shared = front.clone();
        let app = axum::Router::new().fallback(move |request: Request<Body>| {
            let front = shared.clone();
            async move { front.answer(request).await }
        });
        tokio::spawn(async move { axum::serve(listener, app).await });
        front
    }

    fn fail(&self, faults: &[(Method, &'static str, Fault)]) {
        self.faults.lock().unwrap().extend(faults.iter().cloned());
    }

    /// Asserts that all queued faults have been injected.
    #[track_caller]
    fn is_calm(&self) {
        let faults = self.faults.lock().unwrap();
        assert!(faults.is_empty(), "{faults:?}");
    }

    async fn answer(&self, request: Request<Body>) -> Response {
        let (mut parts, body) = request.into_parts();
        let path = parts.uri.path().to_owned();
        let fault = {
            let mut faults = self.faults.lock().unwrap();
            // A 401 challenge has no content to cut or corrupt.
            let is_open = parts.headers.contains_key(header::AUTHORIZATION);
            let at = faults.iter().position(|(method, what, fault)| {
                let spoils = matches!(fault, Fault::Cut | Fault::Lie);
                *method == parts.method && path.contains(what) && (is_open || !spoils)
            });
            at.and_then(|at| faults.remove(at)).map(|(_, _, fault)| fault)
        };
        let status = |status: u16| Response::builder().status(status);
        match fault {
            Some(Fault::Status(code)) => return status(code).body(Body::empty()).unwrap(),
            Some(Fault::Redirect) => {
                return status(307).header(header::LOCATION, parts.uri.to_string()).body(Body::empty()).unwrap();
            }
            Some(Fault::Unauthorized) => {
                let wants = format!("Bearer realm=\"http://{}/token\",service=\"here\"", self.address);
                return status(401).header(header::WWW_AUTHENTICATE, wants).body(Body::empty()).unwrap();
            }
            Some(Fault::Busy) => return status(429).header(header::RETRY_AFTER, 1).body(Body::empty()).unwrap(),
            // Drop the connection without printing a panic message.
            Some(Fault::HangUp) => std::panic::resume_unwind(Box::new(())),
            _ => {}
        }
        if path == "/token" {
            return match self.token(&parts.headers, parts.uri.query().unwrap_or_default()) {
                Some(token) => Response::new(json!({"token": token, "expires_in": 300}).to_string().into()),
                None => status(401).body(Body::empty()).unwrap(),
            };
        }
        let mut content = to_bytes(body, usize::MAX).await.unwrap();
        if self.body_limit.lock().unwrap().is_some_and(|limit| content.len() > limit) {
            return status(413).body(Body::empty()).unwrap();
        }
        let lies = matches!(fault, Some(Fault::Lie));
        if lies && parts.method == Method::PUT {
            content = lie(&content);
        }
        let mut url = format!("http://{}{}", self.registry.address, parts.uri);
        if let Some(Fault::Half { .. }) = fault {
            content.truncate(content.len() / 2);
            parts.method = Method::PATCH;
            parts.headers.remove(header::CONTENT_LENGTH);
        }
        if path.contains("/uploads/") {
            *self.uploaded.lock().unwrap() += content.len();
            url = self.half.lock().unwrap().take_if(|_| parts.method == Method::GET).unwrap_or(url);
        }
        let forwarded = self.client.request(parts.method.clone(), url).headers(parts.headers).body(content);
        let answer = forwarded.send().await.unwrap();
        if let Some(Fault::Half { tells }) = fault {
            let place = answer.headers()[header::LOCATION].to_str().unwrap();
            *self.half.lock().unwrap() = tells.then(|| place.replace(&self.address, &self.registry.address));
            std::panic::resume_unwind(Box::new(()));
        }
        let mut response =
            status(answer.status().as_u16()).header("OCI-Chunk-Min-Length", *self.min_chunk.lock().unwrap());
        for (name, value) in answer.headers() {
            response = response.header(name, value);
        }
        let content = answer.bytes().await.unwrap();
        match fault {
            _ if lies && parts.method == Method::GET => response.body(lie(&content).into()).unwrap(),
            Some(Fault::Cut) => {
                let half = Ok(content.slice(..content.len() / 2));
                let broken = stream::iter([half, Err(std::io::Error::other("cut"))]);
                response.body(Body::from_stream(broken.boxed())).unwrap()
            }
            _ => response.body(content.into()).unwrap(),
        }
    }

    /// Grants ann every scope that she requests, and anonymous clients pull access to `public/`.
    fn token(&self, headers: &HeaderMap, query: &str) -> Option<String> {
        let login = headers.get(header::AUTHORIZATION).and_then(|login| login.to_str().ok()?.strip_prefix("Basic "));
        let is_ann = login.is_some_and(|login| STANDARD.decode(login).is_ok_and(|login| login == b"ann:secret"));
        if login.is_some() && !is_ann {
            return None;
        }
        let query = reqwest::Url::parse(&format!("http://x/?{query}")).unwrap();
        let access: Vec<_> = query
            .query_pairs()
            .filter(|(name, _)| name == "scope")
            .filter_map(|(_, scope)| {
                self.scopes.lock().unwrap().push(scope.to_string());
                let [kind, name, deeds] = scope.split(':').collect::<Vec<_>>().try_into().ok()?;
                let deeds: Vec<&str> = deeds.split(',').filter(|action| is_ann || *action == "pull").collect();
                (is_ann || name.starts_with("public/")).then(|| json!({"type": kind, "name": name, "actions": deeds}))
            })
            .collect();
        let now = jiff::Timestamp::now().as_second();
        let head = json!({"typ": "JWT", "alg": "ES256", "x5c": [STANDARD.encode(&self.certificate)]});
        let claims = json!({
            "iss": "tester", "sub": "", "aud": "here", "exp": now + 300, "nbf": now - 10, "iat": now, "jti": "1",
            "access": access,
        });
        let signed = [head, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        Some(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature.as_ref())))
    }
}

fn lie(content: &[u8]) -> Bytes {
    let mut content = content.to_vec();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    content.into()
}

/// A store that has an image of two layers under these names.
async fn with(names: &[&String]) -> (Fixture, String) {
    let layers = vec![Tar::new().file("a", vec![1; 300_000]).finish(), Tar::new().file("b", "b").finish()];
    let source = ImageSource::new("any", layers);
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();
    for name in names {
        fixture.store.tag("any", name).await.unwrap();
    }
    (fixture, source.id())
}

#[tokio::test]
#[ignore = "needs root"]
async fn tokens_grant_access_according_to_the_login() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let [own, public] = ["team/web:1", "public/web:1"].map(|name| format!("{}/{name}", front.address));
    let (fixture, id) = with(&[&own, &public]).await;
    fixture.store.verify(&front.address, ann("secret")).await.unwrap();
    let wrong = fixture.store.verify(&front.address, ann("wrong")).await.unwrap_err();
    assert!(!wrong.is_transient() && wrong.to_string().ends_with("the user or the password is wrong"), "{wrong}");
    assert_eq!(*front.scopes.lock().unwrap(), [""; 0], "a login names no repository");

    for name in [&own, &public] {
        let refused = push(&fixture, name, None).await.unwrap_err();
        assert!(
            refused.to_string().contains(&format!("pushing {name} requires a login: run `rctl login")),
            "{refused}"
        );
        let refused = push(&fixture, name, Some(ann("wrong"))).await.unwrap_err();
        assert!(refused.to_string().contains("user ann may not push"), "{refused}");
        push(&fixture, name, Some(ann("secret"))).await.unwrap();
    }
    let other = Fixture::new();
    assert_eq!(other.store.pull(&public).await.unwrap().id, id);
    let refused = other.store.pull(&own).await.unwrap_err();
    assert!(refused.to_string().contains("rctl login") && !refused.is_transient(), "{refused}");
    assert_eq!(other.store.pull_as(&own, ann("secret")).await.unwrap().id, id);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_push_survives_transient_failures() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let name = format!("{}/team/web:1", front.address);
    let (fixture, id) = with(&[&name]).await;
    front.fail(&[
        (Method::GET, "/token", Fault::Status(500)),
        (Method::HEAD, "/blobs/", Fault::Unauthorized),
        (Method::POST, "/uploads/", Fault::Status(500)),
        (Method::POST, "/uploads/", Fault::Busy),
        (Method::PUT, "/uploads/", Fault::HangUp),
        (Method::PUT, "/uploads/", Fault::Status(503)),
        (Method::PUT, "/manifests/", Fault::Status(500)),
    ]);
    push(&fixture, &name, Some(ann("secret"))).await.unwrap();
    front.is_calm();
    assert_eq!(Fixture::new().store.pull_as(&name, ann("secret")).await.unwrap().id, id);

    // The registry rejects a layer that is corrupted in transit, and the error is reported.
    let name = format!("{}/team/other:1", front.address);
    let (fixture, _) = with(&[&name]).await;
    front.fail(&[(Method::PUT, "/uploads/", Fault::Lie)]);
    let refused = push(&fixture, &name, Some(ann("secret"))).await.unwrap_err();
    assert!(refused.to_string().contains("digest"), "{refused}");
    push(&fixture, &name, Some(ann("secret"))).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_interrupted_push_resumes_if_the_registry_reports_its_offset() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let uploaded = async |repository: &str, fault: Option<Fault>| {
        let name = format!("{}/{repository}:1", front.address);
        let (fixture, id) = with(&[&name]).await;
        front.fail(fault.map(|fault| (Method::PUT, "/uploads/", fault)).as_slice());
        push(&fixture, &name, Some(ann("secret"))).await.unwrap();
        front.is_calm();
        assert_eq!(Fixture::new().store.pull_as(&name, ann("secret")).await.unwrap().id, id);
        std::mem::take(&mut *front.uploaded.lock().unwrap())
    };
    let once = uploaded("whole", None).await;
    assert_eq!(uploaded("resumed", Some(Fault::Half { tells: true })).await, once);
    assert!(uploaded("anew", Some(Fault::Half { tells: false })).await > once);
    assert_eq!(uploaded("pieces", Some(Fault::Status(413))).await, once);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_redirected_upload_is_repeated_and_a_refused_head_becomes_a_get() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let name = format!("{}/public/web:1", front.address);
    let (fixture, id) = with(&[&name]).await;
    front.fail(&[(Method::PUT, "/uploads/", Fault::Redirect), (Method::PUT, "/uploads/", Fault::Redirect)]);
    push(&fixture, &name, Some(ann("secret"))).await.unwrap();
    front.fail(&[(Method::HEAD, "/manifests/", Fault::Status(405))]);
    fixture.store.remote_digest(&name, None, false).await.unwrap();
    front.is_calm();
    assert_eq!(pulled(&Fixture::new(), &name).await.unwrap(), id);
}

#[tokio::test]
#[ignore = "needs root"]
async fn chunks_shrink_until_a_proxy_accepts_them() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let name = format!("{}/team/web:1", front.address);
    let incompressible: Vec<u8> = std::iter::repeat_with(rand::random).take(600_000).collect();
    let source = ImageSource::new(&name, vec![Tar::new().file("a", incompressible).finish()]);
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();

    *front.body_limit.lock().unwrap() = Some(10_000);
    let refused = push(&fixture, &name, Some(ann("secret"))).await.unwrap_err();
    assert!(refused.to_string().contains("raise the request size limit"), "{refused}");
    *front.body_limit.lock().unwrap() = Some(200_000);
    *front.min_chunk.lock().unwrap() = 250_000;
    push(&fixture, &name, Some(ann("secret"))).await.unwrap_err();
    *front.min_chunk.lock().unwrap() = 150_000;
    push(&fixture, &name, Some(ann("secret"))).await.unwrap();
    assert_eq!(Fixture::new().store.pull_as(&name, ann("secret")).await.unwrap().id, source.id());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_mirror_is_asked_with_a_login_too_and_never_gets_it() {
    if Registry::skip_if_missing() {
        return;
    }
    let mirror = Front::start().await;
    let [public, private] = ["public/hub/web:1", "team/hub/web:1"].map(|name| format!("{}/{name}", mirror.address));
    let (fixture, id) = with(&[&public, &private]).await;
    let pulled_through = async |name: &str, path: &str| {
        push(&fixture, name, Some(ann("secret"))).await.unwrap();
        let mirror = format!("127.0.0.1:1=http://{}/{path}", mirror.address).parse().unwrap();
        let node = Fixture::with(Limits::default(), RegistryConfig::new(&[], &[mirror]));
        node.store.pull_as("127.0.0.1:1/web:1", ann("secret")).await.map(|image| image.id)
    };
    assert_eq!(pulled_through(&public, "public/hub").await.unwrap(), id);
    // The credentials would grant access to this repository of the mirror. The registry itself is down.
    let error = pulled_through(&private, "team/hub").await.unwrap_err();
    assert!(error.to_string().starts_with("registry 127.0.0.1:1:"), "{error}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn layers_that_another_repository_has_are_mounted() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let [base, web] = ["team/base:1", "team/web:1"].map(|name| format!("{}/{name}", front.address));
    push(&with(&[&base]).await.0, &base, Some(ann("secret"))).await.unwrap();
    // Push from a node that has never compressed these layers.
    let node = Fixture::new();
    node.store.pull_as(&base, ann("secret")).await.unwrap();
    let layers = vec![Tar::new().file("a", vec![1; 300_000]).finish(), Tar::new().file("c", "c").finish()];
    let source = ImageSource::new("web", layers);
    node.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();
    node.store.tag("web", &web).await.unwrap();
    assert_eq!(push(&node, &web, Some(ann("secret"))).await.unwrap(), (vec![true, false], true));
    assert_eq!(Fixture::new().store.pull_as(&web, ann("secret")).await.unwrap().id, source.id());
}

/// Pulls, retrying transient errors as an agent does for a container.
async fn pulled(fixture: &Fixture, name: &str) -> Result<String, ImageError> {
    for _ in 0..5 {
        match fixture.store.pull_as(name, ann("secret")).await {
            Err(error) if error.is_transient() => {}
            pulled => return Ok(pulled?.id),
        }
    }
    panic!("{name} does not come")
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pull_survives_transient_failures_and_rejects_corrupt_data() {
    if Registry::skip_if_missing() {
        return;
    }
    let front = Front::start().await;
    let name = format!("{}/team/web:1", front.address);
    let (fixture, id) = with(&[&name]).await;
    push(&fixture, &name, Some(ann("secret"))).await.unwrap();
    let other = Fixture::new();
    front.fail(&[
        (Method::GET, "/token", Fault::Status(500)),
        (Method::GET, "/manifests/", Fault::Busy),
        (Method::GET, "/manifests/", Fault::Status(500)),
        (Method::GET, "/blobs/", Fault::Unauthorized),
        (Method::GET, "/blobs/", Fault::HangUp),
        (Method::GET, "/blobs/", Fault::Cut),
    ]);
    assert_eq!(pulled(&other, &name).await.unwrap(), id);
    front.is_calm();

    let third = Fixture::new();
    let before = third.contents();
    for what in ["/manifests/", "/blobs/"] {
        front.fail(&[(Method::GET, what, Fault::Lie)]);
        let refused = pulled(&third, &name).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Invalid, "{what}: {refused}");
        assert!(third.store.list().await.unwrap().is_empty());
        front.is_calm();
    }
    assert_eq!(before.len(), third.contents().len(), "nothing was kept");
    assert_eq!(pulled(&third, &name).await.unwrap(), id);
}
