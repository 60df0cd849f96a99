//! The bodies of Docker API requests: a container or a service is either refused, or becomes a spec that can be stored.

#![no_main]

use libfuzzer_sys::fuzz_target;
use roster_docker_api::parse::{Fields, container, service};
use roster_model::spec::ServiceSpec;

fuzz_target!(|body: &[u8]| {
    let Ok(body) = serde_json::from_slice::<serde_json::Value>(body) else { return };
    let network = |name: &str| Ok(name.parse()?);
    let container = Fields::new(body.clone()).and_then(|it| it.read(|it| container::creation(it, &network)));
    let service = Fields::new(body).and_then(|it| it.read(|it| service::service(it, &network)));
    for spec in container.map(|it| it.spec).into_iter().chain(service.map(|it| it.spec)) {
        let stored = serde_json::to_value(&spec).expect("a spec is plain data");
        assert_eq!(serde_json::from_value::<ServiceSpec>(stored).expect("it was just written"), spec);
    }
});
