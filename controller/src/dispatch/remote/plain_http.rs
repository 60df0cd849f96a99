//! Keeps the `http` routes of the sites that have just moved to `https`.

use roster_controller_core::state::ClusterState;
use roster_model::{remote::HttpRouting, spec::Route};

pub(super) fn add_routes(state: &ClusterState, routing: &mut HttpRouting) {
    let has_moved = |route: &&Route| {
        let plain_http = state.site_certificates.hosts.get(&route.host).and_then(|record| record.plain_http.as_ref());
        route.https && plain_http.is_some_and(|plain_http| plain_http.paths.contains(&route.path))
    };
    for service in routing.services.values_mut() {
        let moved = service.routes.iter().filter(has_moved);
        let plain = Vec::from_iter(moved.map(|route| Route { https: false, certificate: None, ..route.clone() }));
        service.routes.splice(..0, plain);
    }
}
