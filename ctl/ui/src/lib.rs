//! Serves Roster's web page on loopback, and translates its requests to gRPC calls with the user's credentials.
//!
//! The page is in `web/`: ES modules that the browser loads as they are. It holds the cluster's state itself, which
//! `watch` keeps current over a WebSocket. `reads`, `usage` and `volumes` answer for the other views, `actions` plans
//! and makes changes, `logs` and `shell` stream, and `guard` checks every request first.
//!
//! Guarantees: the server stores no data of the cluster and decides no rights; the controller does. It changes nothing
//! unless [`Options::write`] is set. The page loads nothing from any other origin.

mod actions;
mod app;
mod assets;
mod error;
mod experiments;
mod guard;
mod logs;
mod reads;
mod shell;
mod socket;
mod usage;
mod volumes;
mod watch;

use std::{io, sync::Arc};

use axum::{
    Router, middleware,
    routing::{get, post},
    serve::ListenerExt,
};
use roster_client::Transport;
use tokio::net::TcpListener;

pub use self::app::Options;
use self::{app::App, guard::Tokens};

#[derive(Debug)]
pub struct Server {
    app: Arc<App>,
    tokens: Arc<Tokens>,
}

impl Server {
    pub fn new(transport: Transport, options: Options) -> Self {
        Self { app: Arc::new(App { transport, options }), tokens: Arc::default() }
    }

    /// The token with which a browser signs in, as `/#token=TOKEN`. It is replaced when it has been used.
    pub fn login_tokens(&self) -> tokio::sync::watch::Receiver<String> {
        self.tokens.login.subscribe()
    }

    pub async fn serve(self, listener: TcpListener) -> io::Result<()> {
        let changes = Router::new()
            .route("/plan", post(actions::plan))
            .route("/run", post(actions::run))
            .route("/shell", get(shell::open))
            .layer(middleware::from_fn_with_state(self.app.clone(), guard::require_write));
        let api = Router::new()
            .route("/session", get(reads::session))
            .route("/watch", get(watch::open))
            .route("/logs", get(logs::open))
            .route("/log-file", get(logs::download))
            .route("/last-lines", get(logs::last_lines))
            .route("/spec", get(reads::spec))
            .route("/choices", get(reads::choices))
            .route("/drain-reasons", get(reads::drain_reasons))
            .route("/owners", get(reads::owners))
            .route("/owner-warnings", get(reads::owner_warnings))
            .route("/revisions", get(reads::revisions))
            .route("/events", get(reads::events))
            .route("/incidents", get(reads::incidents))
            .route("/stats", get(usage::current))
            .route("/usage", get(usage::past))
            .route("/metrics", get(usage::metrics))
            .route("/failed-requests", get(reads::failed_requests))
            .route("/nodes", get(reads::nodes))
            .route("/cluster", get(reads::cluster))
            .route("/volumes", get(volumes::list))
            .route("/volume-sizes", get(volumes::sizes))
            .route("/networks", get(reads::networks))
            .route("/images", get(reads::images))
            .route("/experiments", get(experiments::list))
            .route("/report", get(experiments::report))
            .merge(changes)
            .layer(middleware::from_fn_with_state(self.tokens.clone(), guard::require_session))
            .with_state(self.app);
        let router = Router::new()
            .route("/login", post(guard::login).with_state(self.tokens))
            .nest("/api", api)
            .fallback(get(assets::serve))
            .layer(middleware::from_fn(guard::require_origin));
        // Without this, only the latency of small messages suffers.
        axum::serve(listener.tap_io(|stream| _ = stream.set_nodelay(true)), router).await
    }
}
