//! `ui`: serves the web page, and tells the user how to open it.

use std::{env, fs, io, net::Ipv4Addr, process::Stdio};

use roster_client::ConnectOptions;
use roster_compose::quoted_word;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_ui::{Options, Server};
use tokio::{net::TcpListener, process::Command};

use crate::cli::Ui;

const DEFAULT_PORT: u16 = 7680;
/// Opens an address in the default browser.
const OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

pub(crate) async fn run(args: Ui, options: &ConnectOptions) -> Result<Outcome, Error> {
    if let Some(directory) = &args.experiments {
        fs::read_dir(directory).map_err(|error| Error::io(format!("--experiments {}", directory.display()), error))?;
    }
    let transport = roster_client::connected(options).await?;
    let cannot = |error| Error::io("cannot listen on 127.0.0.1 (--port chooses another port)", error);
    let listener = bind(args.port).await.map_err(cannot)?;
    let port = listener.local_addr().map_err(cannot)?.port();
    let (context, cluster_name) = (options.context.clone(), options.target()?.context);
    let server = Server::new(
        transport,
        Options {
            write: args.write,
            experiments: args.experiments,
            context,
            cluster_name,
            login: crate::images::registry::find_login,
        },
    );

    let mut tokens = server.login_tokens();
    let address = |token: &str| format!("http://127.0.0.1:{port}/#token={token}");
    let first = address(&tokens.borrow_and_update());
    write_out(&format!("{first}\n"))?;
    match ssh_command(port) {
        Some(ssh) => anstream::eprintln!("To open it, first run this on your own machine:\n  {ssh}"),
        None if args.no_open => {}
        None => drop(tokio::spawn(open(first))),
    }
    if !args.write {
        anstream::eprintln!("The page is read-only; --write allows actions and shells.");
    }
    let more_addresses = async {
        while tokens.changed().await.is_ok() {
            anstream::eprintln!("A browser has signed in. The address for another one:");
            write_out(&format!("{}\n", address(&tokens.borrow_and_update())))?;
        }
        Ok::<_, Error>(())
    };
    tokio::select! {
        served = server.serve(listener) => served.map_err(|error| Error::io("cannot serve the page", error))?,
        printed = more_addresses => printed?,
        interrupt = tokio::signal::ctrl_c() => interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?,
    }
    Ok(Outcome::Done)
}

async fn bind(port: Option<u16>) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(DEFAULT_PORT))).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && port.is_none() => {
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await
        }
        bound => bound,
    }
}

/// The command that forwards the port, if this is an SSH session.
fn ssh_command(port: u16) -> Option<String> {
    let connection = env::var("SSH_CONNECTION").ok()?;
    let [_, _, host, ssh_port] = connection.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let user = env::var("SUDO_USER").or_else(|_| env::var("USER")).map(|user| user + "@").unwrap_or_default();
    let option = if ssh_port == "22" { String::new() } else { format!(" -p {}", quoted_word(ssh_port)) };
    Some(format!("ssh -N -L {port}:127.0.0.1:{port}{option} {}", quoted_word(&format!("{user}{host}"))))
}

async fn open(address: String) {
    let program = env::var("BROWSER").ok().filter(|program| !program.is_empty());
    let mut command = Command::new(program.as_deref().unwrap_or(OPENER));
    // Its own process group, so that Ctrl-C does not close the browser.
    command.arg(address).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if !command.status().await.is_ok_and(|status| status.success()) {
        anstream::eprintln!("No browser could be started: open the address yourself.");
    }
}
