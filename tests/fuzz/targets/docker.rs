//! The bodies of Docker API requests: a container or a service is either refused, or becomes a spec that can be stored.
//! As a whole connection, the same input must be encoded alike wherever it is split.

#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use roster_docker_api::{
    parse::{Fields, container, service},
    request_line::Framing,
};
use roster_model::spec::ServiceSpec;

fn encoded(input: &[u8], chunk_size: usize) -> BytesMut {
    let (mut framing, mut output) = (Framing::default(), BytesMut::new());
    input.chunks(chunk_size).for_each(|chunk| framing.encode(chunk, &mut output));
    output
}

fuzz_target!(|body: &[u8]| {
    assert_eq!(encoded(body, 1), encoded(body, usize::MAX));
    let Ok(body) = serde_json::from_slice::<serde_json::Value>(body) else { return };
    let network = |name: &str| Ok(name.parse()?);
    let container = Fields::new(body.clone()).and_then(|it| it.read(|it| container::creation(it, &network)));
    let service = Fields::new(body).and_then(|it| it.read(|it| service::service(it, &network)));
    for spec in container.map(|it| it.spec).into_iter().chain(service.map(|it| it.spec)) {
        let stored = serde_json::to_value(&spec).expect("a spec is plain data");
        assert_eq!(serde_json::from_value::<ServiceSpec>(stored).expect("it was just written"), spec);
    }
});
