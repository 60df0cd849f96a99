//! Tests of search, through a registry's catalog and through a loopback mock of Docker Hub's API.

use axum::{body::Body, http::Request, response::Response};
use serde_json::json;
use tokio::net::TcpListener;

use super::Fixture;
use crate::Found;

/// Starts a mock server and returns its address.
async fn serve(answer: fn(path: &str, query: &str) -> Response) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let app = axum::Router::new().fallback(move |request: Request<Body>| async move {
        answer(request.uri().path(), request.uri().query().unwrap_or_default())
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    address
}

fn names(found: Vec<Found>) -> Vec<String> {
    found.into_iter().map(|image| image.name).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_is_searched_page_by_page() {
    let address = serve(|path, query| {
        let body = |names: &[&str]| json!({ "repositories": names }).to_string().into();
        match (path, query) {
            ("/v2/_catalog", "n=1000") => {
                let more = "</v2/_catalog?last=b&n=1000>; rel=\"next\"";
                Response::builder().header("link", more).body(body(&["team/shop", "web"])).unwrap()
            }
            ("/v2/_catalog", "last=b&n=1000") => Response::new(body(&["workshop", "x"])),
            ("/v2/", _) => Response::new(Body::empty()),
            _ => Response::builder().status(404).body(Body::empty()).unwrap(),
        }
    })
    .await;
    let fixture = Fixture::new();
    let search = async |words: &str, limit| {
        let found = fixture.store.search(&format!("{address}/{words}"), limit, None).await.unwrap();
        names(found)
            .iter()
            .map(|name| name.strip_prefix(&format!("{address}/")).unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(search("shop", 25).await, ["team/shop", "workshop"]);
    assert_eq!(search("shop", 1).await, ["team/shop"]);
    assert_eq!(search("", 25).await.len(), 4);
    assert!(search("none", 25).await.is_empty());
}

#[tokio::test]
#[ignore = "needs root"]
async fn docker_hub_has_its_own_search_api() {
    let address = serve(|path, query| {
        assert_eq!((path, query), ("/v1/search", "q=team%2Fshop+x&n=2"));
        let image =
            |name: &str, stars| json!({"name": name, "description": null, "star_count": stars, "is_official": true});
        Response::new(json!({"results": [image("a", 7), image("b", 1), image("c", 0)]}).to_string().into())
    })
    .await;
    let registries = Fixture::new().store.store.registries.with(None);
    let found = registries.hub(&format!("http://{address}/v1/search"), "team/shop x", 2).await.unwrap();
    assert_eq!((found[0].stars, found[0].official, found[0].description.as_str()), (7, true, ""));
    assert_eq!(names(found), ["a", "b"]);

    // A registry without a catalog gives a clear error.
    let silent = serve(|_, _| Response::builder().status(404).body(Body::empty()).unwrap()).await;
    let error = Fixture::new().store.search(&format!("{silent}/x"), 25, None).await.unwrap_err();
    assert!(error.to_string().contains("does not support listing its images"), "{error}");
}
